{{- if (.Values.networkPolicy).enabled }}
{{- $open := dict "gateway" (list 5432 7433) "operator" (list 7180 7181) "node" (.Values.regions | empty | ternary (list 7102) (list 7101 7102)) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: pg-quorum
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: pg-quorum}
  ingress:
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: pg-quorum}
{{- range $component, $ports := $open }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: pg-quorum-{{ $component }}
spec:
  podSelector:
    matchLabels: {{- include "pg-quorum.labels" $component | nindent 6 }}
  ingress:
    - ports: [{{ range $ports }}{port: {{ . }}}, {{ end }}]
{{- end }}
{{- end }}
