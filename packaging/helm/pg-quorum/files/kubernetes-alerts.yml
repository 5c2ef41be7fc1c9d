# The rules that the chart adds to alerts.yml. It fills in the words in capitals.
groups:
  - name: pg_quorum_kubernetes
    rules:
      # A pod that cannot be scheduled has no address, so Prometheus does not know it.
      - alert: PgQuorumNodePodsMissing
        expr: (count(up{job="pg_quorum", namespace="NAMESPACE"}) or vector(0)) < NODE_COUNT
        for: 5m
        labels: {severity: warning, namespace: "NAMESPACE"}
        annotations:
          summary: "Only {{ $value }} of NODE_COUNT storage nodes have a running pod."
          remedy: Run kubectl describe for the others. If a disk is lost for good, delete its claim and its pod.

      - alert: PgQuorumOperatorDown
        expr: absent(pg_quorum_operator_leader{namespace="NAMESPACE"} == 1)
        for: 2m
        labels: {severity: critical, namespace: "NAMESPACE"}
        annotations:
          summary: "No operator runs, so no database wakes."
          remedy: Run kubectl logs -l app.kubernetes.io/component=operator.

      - alert: PgQuorumGatewaysDown
        expr: absent(up{job="pg_quorum_gateway", namespace="NAMESPACE"} == 1)
        for: 1m
        labels: {severity: critical, namespace: "NAMESPACE"}
        annotations:
          summary: "No gateway runs, so no client can connect."
          remedy: Run kubectl describe for the gateways' pods.

      - alert: PgQuorumGatewayCutOff
        expr: pg_quorum_gateway_supervisor_up{namespace="NAMESPACE"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Gateway {{ $labels.instance }} gets no routes, and cannot wake databases."
          remedy: See the gateway's log for the reason.

      - alert: PgQuorumDatabaseFailing
        expr: pg_quorum_operator_databases{state="failing", namespace="NAMESPACE"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} databases cannot start."
          remedy: Run kubectl get databases, and kubectl describe for those that are failing.

      - alert: PgQuorumDatabaseNotApplied
        expr: pg_quorum_operator_database_applied{namespace="NAMESPACE"} == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Database {{ $labels.database }} differs from its resource."
          remedy: Run kubectl describe database for the reason.
