{{- /* Helm would never upgrade a file in crds/. Deleting the definition would delete every Database, so it is kept. */}}
{{- if .Values.crd.install }}
{{- $crd := .Files.Get "files/crd.json" | mustFromJson }}
{{- $_ := set $crd.metadata "annotations" (include "pg-quorum.kept" . | fromYaml) }}
{{ toYaml $crd }}
{{- end }}
