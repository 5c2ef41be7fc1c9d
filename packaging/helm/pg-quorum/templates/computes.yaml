{{- $own := dict "nodeSelector" (include "pg-quorum.architecture" . | fromYaml) }}
{{- if .Values.crd.install }}
{{- $_ := set $own "priorityClassName" "pg-quorum-compute" }}
{{- end }}
{{- $template := merge (deepCopy .Values.computes.template) (dict "metadata" (include "pg-quorum.podDefaults" . | fromYaml) "spec" $own) }}
{{- $spec := $template.spec }}
{{- with .Values.computes.cacheClassName }}
{{- $size := dict "requests" (dict "storage" ($.Values.computes.cacheSize | default "20Gi")) }}
{{- $claim := dict "spec" (dict "accessModes" (list "ReadWriteOnce") "storageClassName" . "resources" $size) }}
{{- $_ := set $spec "volumes" (append ($spec.volumes | default list) (dict "name" "home" "ephemeral" (dict "volumeClaimTemplate" $claim))) }}
{{- end }}
{{- if .Values.image.pullSecrets }}
{{- $_ := merge $spec (include "pg-quorum.pullSecrets" . | fromYaml) }}
{{- end }}
{{- $postgres := dict "name" "postgres" "imagePullPolicy" .Values.image.pullPolicy }}
{{- $sidecars := list }}
{{- range $spec.containers }}
{{- if eq .name "postgres" }}
{{- $postgres = merge . $postgres }}
{{- else }}
{{- $sidecars = append $sidecars . }}
{{- end }}
{{- end }}
{{- $_ := set $spec "containers" (prepend $sidecars $postgres) -}}
# It also owns the computes' pods, so they end with the release.
apiVersion: v1
kind: ConfigMap
metadata:
  name: pg-quorum-computes
  labels: {{- include "pg-quorum.labels" "compute" | nindent 4 }}
data:
  template.json: {{ toJson $template | quote }}
