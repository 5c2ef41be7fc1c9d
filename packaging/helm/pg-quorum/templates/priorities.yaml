{{- /* A kubelet that is short of memory or disk evicts pods of a lower priority first. */}}
{{- if .Values.crd.install }}
{{- range $name, $value := dict "compute" 100000 "service" 200000 }}
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: pg-quorum-{{ $name }}
value: {{ $value }}
preemptionPolicy: Never
{{- end }}
{{- end }}
