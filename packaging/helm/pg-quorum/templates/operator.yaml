{{- $operator := .Values.operator }}
{{- $hasStandby := gt (int $operator.replicas) 1 }}
{{- $domain := include "pg-quorum.domain" . -}}
apiVersion: v1
kind: Service
metadata:
  name: pg-quorum-operator
  labels: {{- include "pg-quorum.labels" "operator" | nindent 4 }}
spec:
  selector: {{- include "pg-quorum.labels" "operator" | nindent 4 }}
    {{- if $hasStandby }}
    pg-quorum.internal/leader: "true"
    {{- end }}
  ports:
    - {name: https, port: 7180}
{{- if $hasStandby }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: pg-quorum-operator
  labels: {{- include "pg-quorum.labels" "operator" | nindent 4 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "pg-quorum.labels" "operator" | nindent 6 }}
{{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: pg-quorum-operator
  labels: {{- include "pg-quorum.labels" "operator" | nindent 4 }}
spec:
  replicas: {{ $operator.replicas | default 1 }}
  # Recreate would wait for a pod on a dead machine. A single new pod is ready only when it has the old one's Lease.
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 100%, maxSurge: 100%}
  selector:
    matchLabels: {{- include "pg-quorum.labels" "operator" | nindent 6 }}
  template:
    metadata:
      {{- $computes := include (print .Template.BasePath "/computes.yaml") . | sha256sum }}
      {{- $checksums := dict "checksum/computes" $computes "checksum/identity" (include "pg-quorum.identityChecksum" .) }}
      {{- include "pg-quorum.podMetadata" (list $operator (include "pg-quorum.labels" "operator") $checksums) | nindent 6 }}
    spec:
      {{- include "pg-quorum.pod" (list . $operator) | nindent 6 }}
      serviceAccountName: pg-quorum-operator
      affinity: {{- include "pg-quorum.affinity" (list $operator "operator") | nindent 8 }}
      containers:
        - name: operator
          image: {{ include "pg-quorum.image" (list . "service") | quote }}
          command: [/usr/bin/tini, --, /usr/bin/quorum-operator, run]
          args:
            - --identity=$(POD_NAME)
            - --listen={{ .Values.listenAddress }}:7180
            - --metrics-listen={{ .Values.listenAddress }}:7181
            - --api-host=pg-quorum-operator.{{ $domain }}
            - --gateway={{ .Values.gateway.host | default (print "pg-quorum." $domain) }}:{{ .Values.gateway.service.port }}
            - --certificate-lifetime={{ .Values.certificateLifetime }}
            - --token-lifetime={{ .Values.certificateLifetime }}
            - --node-image={{ include "pg-quorum.image" (list . "node") }}
            {{- range include "pg-quorum.nodePods" . | splitList " " }}
            - --nodes={{ . }}.pg-quorum-nodes.{{ $domain }}:7101
            {{- end }}
            - {{ printf "--zone-label=%s" .Values.zoneLabel | quote }}
            {{- range .Values.zones }}
            - {{ printf "--zone=%s" (toString .) | quote }}
            {{- end }}
            {{- with .Values.nodes.shrinkTo }}
            - --kept-nodes-per-zone={{ . }}
            {{- end }}
            {{- with .Values.nodes.expandTo }}
            - --node-disk={{ . }}
            {{- end }}
            {{- if $hasStandby }}
            - --standby
            {{- end }}
            {{- if .Values.anyUser }}
            - --compute-any-user
            {{- end }}
            {{- if .Values.computes.cacheClassName }}
            - --compute-parameter=pg_quorum.min_free_space=-1
            {{- end }}
            {{- if .Values.computes.limitCpu }}
            - --compute-cpu-limit
            {{- end }}
            - --compute-resize-interval={{ .Values.computes.resizeInterval }}
            - --compute-template=/etc/pg_quorum/computes/template.json
            {{- range toStrings .Values.computes.postgres }}
            {{- $image := get $.Values.computes.images . | default (include "pg-quorum.image" (list $ (print "compute-" .))) }}
            - {{ printf "--compute-image=%s=%s" . $image | quote }}
            {{- end }}
            {{- range $name, $value := .Values.computes.parameters }}
            - {{ printf "--compute-parameter=%s=%s" $name (include "pg-quorum.text" $value) | quote }}
            {{- end }}
            {{- range $name, $nodes := .Values.regions }}
            - {{ printf "--region=%s=%s" $name (join "," $nodes) | quote }}
            {{- end }}
            {{- include "pg-quorum.archiveArgs" .Values.archive | indent 12 }}
            {{- if include "pg-quorum.usesOwnArchiveKey" .Values.archive }}
            - --default-archive-key
            {{- end }}
          {{- /* By default, jemalloc keeps the garbage of ten seconds, in an arena for each thread. */}}
          {{- $allocator := dict "env" (dict "_RJEM_MALLOC_CONF" "narenas:1,dirty_decay_ms:500") }}
          {{- include "pg-quorum.container" (list . (merge (deepCopy $operator) $allocator)) | nindent 10 }}
          ports:
            - {name: https, containerPort: 7180}
            - {name: metrics, containerPort: 7181}
          readinessProbe:
            httpGet: {path: /readyz, port: 7181}
            {{- toYaml .Values.probes | nindent 12 }}
          livenessProbe:
            httpGet: {path: /healthz, port: 7181}
            failureThreshold: 30
            {{- toYaml .Values.probes | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorum-operator}
            - {name: tmp, mountPath: /tmp}
            - {name: computes, mountPath: /etc/pg_quorum/computes, readOnly: true}
            {{- include "pg-quorum.archiveMounts" .Values.archive | indent 12 }}
      volumes:
        # It has the keys, which stay off the disk.
        - name: data
          emptyDir: {medium: Memory}
        - name: tmp
          emptyDir: {}
        - name: computes
          configMap: {name: pg-quorum-computes}
        {{- include "pg-quorum.archiveVolumes" .Values.archive | indent 8 }}
