{{- $nodes := .Values.nodes }}
{{- $image := include "pg-quorum.image" (list . "node") -}}
apiVersion: v1
kind: Service
metadata:
  name: pg-quorum-nodes
  labels: {{- include "pg-quorum.labels" "node" | nindent 4 }}
spec:
  clusterIP: None
  # A node must be reachable to catch up, and is ready only afterwards.
  publishNotReadyAddresses: true
  selector: {{- include "pg-quorum.labels" "node" | nindent 4 }}
  ports:
    - {name: storage, port: 7101}
{{- range $index, $letter := list "a" "b" "c" }}
{{- $zone := index (concat $.Values.zones (list "a" "b" "c")) $index }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: pg-quorum-node-{{ $letter }}
  labels: {{- include "pg-quorum.labels" "node" | nindent 4 }}
  annotations:
    pg-quorum.internal/image: {{ quote $image }}
    pg-quorum.internal/zone-name: {{ quote $zone }}
    pg-quorum.internal/storage: {{ toJson $nodes.storage | quote }}
spec:
  serviceName: pg-quorum-nodes
  replicas: {{ $nodes.perZone }}
  podManagementPolicy: Parallel
  # The operator replaces outdated pods, one at a time over all zones.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels:
      {{- include "pg-quorum.labels" "node" | nindent 6 }}
      pg-quorum.internal/zone: {{ $letter }}
  template:
    metadata:
      {{- $labels := printf "%s\npg-quorum.internal/zone: %s" (include "pg-quorum.labels" "node") $letter }}
      {{- include "pg-quorum.podMetadata" (list $nodes $labels (dict "checksum/identity" (include "pg-quorum.identityChecksum" $))) | nindent 6 }}
    spec:
      {{- include "pg-quorum.pod" (list $ $nodes) | nindent 6 }}
      serviceAccountName: pg-quorum-node
      automountServiceAccountToken: false
      readinessGates:
        - conditionType: pg-quorum.internal/votes
      affinity:
        {{- if $.Values.zones }}
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - {key: {{ quote $.Values.zoneLabel }}, operator: In, values: [{{ quote $zone }}]}
        {{- end }}
        {{- include "pg-quorum.affinity" (list $nodes "node") | nindent 8 }}
      containers:
        - name: node
          image: {{ quote $image }}
          command: [/usr/bin/quorumd]
          args:
            - --node=$(POD_NAME)
            - --az={{ $zone }}
            - --data=/var/lib/quorumd/data
            - --listen={{ $.Values.listenAddress }}:7101
            - --metrics={{ $.Values.listenAddress }}:7102
            - --tls-ca=/etc/pg_quorum/tls/ca.pem
            - --tls-cert=/etc/pg_quorum/tls/$(POD_NAME).pem
            - --tls-key=/etc/pg_quorum/tls/$(POD_NAME).pem
            - --token-key=/etc/pg_quorum/tls/token.pub
            {{- with $.Values.archive.url }}
            - {{ print "--archive=" (include "pg-quorum.text" .) | quote }}
            {{- end }}
            {{- include "pg-quorum.archiveArgs" $.Values.archive | indent 12 }}
            {{- if include "pg-quorum.usesOwnArchiveKey" $.Values.archive }}
            - --default-archive-key=/etc/pg_quorum/tls/archive.key
            {{- end }}
            {{- with and (not $nodes.settings.memory_bytes) (($nodes.resources).limits).memory }}
            - --memory-bytes={{ div (mul (include "pg-quorum.bytes" .) 2) 3 | max 268435456 }}
            {{- end }}
            {{- range $name, $value := $nodes.settings }}
            {{- range kindIs "slice" $value | ternary $value (list $value) }}
            - {{ printf "--%s=%s" (replace "_" "-" $name) (include "pg-quorum.text" .) | quote }}
            {{- end }}
            {{- end }}
          {{- include "pg-quorum.container" (list $ $nodes) | nindent 10 }}
          ports:
            - {name: storage, containerPort: 7101}
            - {name: metrics, containerPort: 7102}
          # This port opens last. There is no liveness probe, because an overload would restart all nodes together.
          readinessProbe:
            tcpSocket: {port: 7102}
            {{- toYaml $.Values.probes | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorumd}
            - {name: tls, mountPath: /etc/pg_quorum/tls, readOnly: true}
            {{- include "pg-quorum.archiveMounts" $.Values.archive | indent 12 }}
      volumes:
        - name: tls
          secret: {secretName: pg-quorum-node-tls, defaultMode: 0440}
        {{- include "pg-quorum.archiveVolumes" $.Values.archive | indent 8 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $nodes.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ $nodes.storage.size }}}
{{- end }}
