# Three values of the machines' zone label. Required, unless `trial` is true.
zones: []
zoneLabel: topology.kubernetes.io/zone
# Permits storage nodes on any machines, even all on one. See values-trial.yaml.
trial: false

image:
  # The prefix of pg-quorum-node, pg-quorum-service and pg-quorum-compute-MAJOR, such as registry.example/db.
  repository: ""
  # The default is the chart's version.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

nodes:
  # Those above two are spares. It cannot be lowered.
  perZone: 2
  storage:
    size: 100Gi
    # The default is the cluster's. It must have volumeBindingMode: WaitForFirstConsumer.
    className: ""
  # Settings of quorumd, such as {kept_log: 32GB, archive_days: 14d}.
  settings: {}
  resources:
    requests: {cpu: 500m, memory: 1Gi}
  # Environment variables, such as {RUST_LOG: debug}.
  env: {}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

gateway:
  replicas: 2
  # The name in URIs and in the gateways' certificate. The default is that of the Service.
  host: ""
  # A Secret of the type kubernetes.io/tls, to show clients instead of the operator's certificate.
  tlsSecret: ""
  service:
    type: ClusterIP
    port: 5432
    annotations: {}
  resources:
    requests: {cpu: 250m, memory: 128Mi}
  # Each flag is also a variable, such as {QUORUM_GATEWAY_HOLD_TIMEOUT: 2min}.
  env: {}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

operator:
  resources:
    requests: {cpu: 100m, memory: 128Mi}
  # Each flag is also a variable, such as {QUORUM_OPERATOR_REPLACE_AFTER: 30min}.
  env: {}
  podAnnotations: {}
  nodeSelector: {}
  # Nothing wakes without the operator, so it leaves a dead machine before Kubernetes' five minutes.
  tolerations:
    - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
    - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
  priorityClassName: ""

computes:
  # The major versions that have an image. The first one is the default for new databases.
  postgres: [17]
  # Derived images, such as {"17": "registry.example/postgis:3"}.
  images: {}
  # Defaults for all databases. The cache is on the machine's own disk.
  parameters:
    pg_quorum.cache_size: 10GB
  # Makes each database's maximum of CPU a limit. A throttled writer may lose its lease.
  limitCpu: false
  # How often a pod's requests follow its use. With 0s, pods are never resized.
  resizeInterval: 30s
  # A pod template to merge into each compute's pod, whose container is named postgres.
  template: {}

archive:
  # s3://BUCKET/PATH, gs://BUCKET/PATH or az://CONTAINER/PATH. Without it, there is no backup.
  url: ""
  # A Secret whose entry `credentials` has lines such as AWS_ACCESS_KEY_ID=…
  secret: ""
  # A Secret whose entry `key` has 64 hexadecimal digits, to encrypt the archive. The default is the key in the Secret pg-quorum-keys, which
  # an installation from 0.2.0 lacks. Without the key, nothing can be restored.
  keySecret: ""
  # Leaves the archive unencrypted, unless keySecret is set.
  unencrypted: false
  # For the service accounts of nodes and operator, to use a workload identity instead of `secret`.
  serviceAccountAnnotations: {}

# The storage nodes of other regions, for followers, such as {east: ["node-1.east.example:7100", …]}.
regions: {}

monitoring:
  # Creates PodMonitors and a PrometheusRule, which need the Prometheus Operator.
  enabled: false
  # The labels by which your Prometheus selects them.
  labels: {}
  # Creates a ConfigMap for Grafana's sidecar.
  dashboard: false

crd:
  # Only one release in a cluster can own the definition of Database.
  install: true

# Certificates and tokens are renewed after a third of this.
certificateLifetime: 90d
clusterDomain: cluster.local
# "[::]" if pods have IPv6 addresses.
listenAddress: 0.0.0.0
probes:
  periodSeconds: 2
  timeoutSeconds: 5
