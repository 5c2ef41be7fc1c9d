# Three values of the machines' zone label. Required, unless `trial` is true.
zones: []
zoneLabel: topology.kubernetes.io/zone
# Permits storage nodes on any machines, even all on one. See values-trial.yaml.
trial: false
# The machines' architecture, which the images must be built for.
architecture: amd64
# Leaves the pods' user and groups to the cluster, as OpenShift requires.
anyUser: false

image:
  # The prefix of pg-quorum-node, pg-quorum-service and pg-quorum-compute-MAJOR, such as registry.example/db.
  repository: ""
  # The default is the chart's version.
  tag: ""
  # Digests for the images `node` and `service`, such as {node: "sha256:…"}. For computes, use computes.images.
  digests: {}
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

nodes:
  # Those above two are spares. To lower it, set shrinkTo first.
  perZone: 2
  # Moves all copies to this many nodes of each zone. With 0, all nodes are used.
  shrinkTo: 0
  # Enlarges all claims to this size, if their class permits it.
  expandTo: ""
  storage:
    # The size of a new claim. It cannot change: use expandTo.
    size: 100Gi
    # The default is the cluster's. It must have volumeBindingMode: WaitForFirstConsumer.
    className: ""
  # Settings of quorumd, such as {kept_log: 32GB, archive_days: 14d}. With a limit for memory, memory_bytes is two thirds of that by default.
  settings: {}
  resources:
    requests: {cpu: 500m, memory: 1Gi}
  # Environment variables, such as {RUST_LOG: debug}.
  env: {}
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  # Its keys replace those of the chart, apart from nodeAffinity, which has the zone.
  affinity: {}
  tolerations: []
  priorityClassName: ""

gateway:
  replicas: 2
  # How long the sessions of a gateway that is stopped may go on.
  drainSeconds: 20
  # The name in URIs and in the gateways' certificate. The default is that of the Service.
  host: ""
  # A Secret of the type kubernetes.io/tls, to show clients instead of the operator's certificate.
  tlsSecret: ""
  service:
    type: ClusterIP
    port: 5432
    annotations: {}
    loadBalancerSourceRanges: []
  resources:
    requests: {cpu: 250m, memory: 128Mi}
  # Each flag is also a variable, such as {QUORUM_GATEWAY_HOLD_TIMEOUT: 2min}.
  env: {}
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  # Its keys replace those of the chart.
  affinity: {}
  tolerations: []
  priorityClassName: ""

operator:
  # One serves, and the others stand by.
  replicas: 2
  resources:
    requests: {cpu: 100m, memory: 128Mi}
  # Each flag is also a variable, such as {QUORUM_OPERATOR_REPLACE_AFTER: 30min}.
  env: {}
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  # Its keys replace those of the chart.
  affinity: {}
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
  # Defaults for all databases.
  parameters:
    pg_quorum.cache_size: 10GB
  # Gives each compute a volume of this class. By default, the cache is on the machine's own disk.
  cacheClassName: ""
  # The size of that volume.
  cacheSize: 20Gi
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

networkPolicy:
  # Admits other pods only to gateways, the API and metrics, and to the storage nodes if `regions` is set.
  enabled: false

crd:
  # Also installs the admission policy and the priority classes. Only one release in a cluster can own these.
  install: true

# Certificates and tokens are renewed after a third of this.
certificateLifetime: 90d
clusterDomain: cluster.local
# "[::]" if pods have IPv6 addresses.
listenAddress: 0.0.0.0
probes:
  periodSeconds: 2
  timeoutSeconds: 5
