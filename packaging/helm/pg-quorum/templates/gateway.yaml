{{- $gateway := .Values.gateway }}
{{- $drain := int $gateway.drainSeconds -}}
apiVersion: v1
kind: Service
metadata:
  name: pg-quorum
  labels: {{- include "pg-quorum.labels" "gateway" | nindent 4 }}
  annotations: {{ toJson $gateway.service.annotations }}
spec:
  type: {{ $gateway.service.type }}
  {{- if eq $gateway.service.type "LoadBalancer" }}
  # Keeps the client's address, for allowed networks and pg_hba.conf.
  externalTrafficPolicy: Local
  {{- with $gateway.service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  {{- end }}
  selector: {{- include "pg-quorum.labels" "gateway" | nindent 4 }}
  ports:
    - {name: postgresql, port: {{ $gateway.service.port }}, targetPort: 5432}
---
# Gateways find each other by this name, to pass cancel requests on.
apiVersion: v1
kind: Service
metadata:
  name: pg-quorum-gateways
  labels: {{- include "pg-quorum.labels" "gateway" | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "pg-quorum.labels" "gateway" | nindent 4 }}
  ports:
    - {name: postgresql, port: 5432}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: pg-quorum-gateways
  labels: {{- include "pg-quorum.labels" "gateway" | nindent 4 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "pg-quorum.labels" "gateway" | nindent 6 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: pg-quorum-gateway
  labels: {{- include "pg-quorum.labels" "gateway" | nindent 4 }}
spec:
  replicas: {{ $gateway.replicas }}
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  selector:
    matchLabels: {{- include "pg-quorum.labels" "gateway" | nindent 6 }}
  template:
    metadata:
      {{- include "pg-quorum.podMetadata" (list $gateway (include "pg-quorum.labels" "gateway") dict) | nindent 6 }}
    spec:
      {{- include "pg-quorum.pod" (list . $gateway) | nindent 6 }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: {{ add $drain 10 }}
      affinity: {{- include "pg-quorum.affinity" (list $gateway "gateway") | nindent 8 }}
      topologySpreadConstraints:
        - topologyKey: {{ quote .Values.zoneLabel }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels: {{- include "pg-quorum.labels" "gateway" | nindent 14 }}
      containers:
        - name: gateway
          image: {{ include "pg-quorum.image" (list . "service") | quote }}
          command: [/usr/bin/quorum-gateway]
          args:
            - --listen={{ .Values.listenAddress }}:5432
            - --metrics={{ .Values.listenAddress }}:7433
            - --data-dir=/var/lib/quorum-gateway
            - --supervisor=https://pg-quorum-operator.{{ include "pg-quorum.domain" . }}:7180
            - --supervisor-ca=/etc/pg_quorum/operator/ca.pem
            - --token-file=/etc/pg_quorum/operator/gateway.token
            - --discover-peers=pg-quorum-gateways.{{ include "pg-quorum.domain" . }}:5432
            {{- if $drain }}
            - --drain-timeout={{ $drain }}s
            {{- end }}
            {{- if $gateway.tlsSecret }}
            - --tls-cert=/etc/pg_quorum/tls/tls.crt
            - --tls-key=/etc/pg_quorum/tls/tls.key
            {{- end }}
          {{- include "pg-quorum.container" (list . $gateway) | nindent 10 }}
          ports:
            - {name: postgresql, containerPort: 5432}
            - {name: metrics, containerPort: 7433}
          readinessProbe:
            httpGet: {path: /readyz, port: 7433}
            {{- toYaml .Values.probes | nindent 12 }}
          lifecycle:
            # New connections arrive until every machine has updated its rules for the Service.
            preStop:
              sleep: {seconds: 5}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorum-gateway}
            - {name: operator, mountPath: /etc/pg_quorum/operator, readOnly: true}
            {{- if $gateway.tlsSecret }}
            - {name: tls, mountPath: /etc/pg_quorum/tls, readOnly: true}
            {{- end }}
      volumes:
        # The routes outlast a restart of the container. They have keys, which stay off the disk.
        - name: data
          emptyDir: {medium: Memory}
        - name: operator
          secret: {secretName: pg-quorum-gateway, defaultMode: 0440}
        {{- with $gateway.tlsSecret }}
        - name: tls
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
