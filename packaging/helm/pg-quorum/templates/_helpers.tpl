{{/* No name or selector depends on the release's name, so that any later release in the namespace finds the data. */}}

{{/* Takes the name of a component. */}}
{{- define "pg-quorum.labels" -}}
app.kubernetes.io/name: pg-quorum
app.kubernetes.io/component: {{ . }}
{{- end }}

{{- define "pg-quorum.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The names of the storage nodes' pods, separated by blanks. */}}
{{- define "pg-quorum.nodePods" -}}
{{- $pods := list }}
{{- range $letter := list "a" "b" "c" }}
{{- range until (int $.Values.nodes.perZone) }}
{{- $pods = append $pods (printf "pg-quorum-node-%s-%d" $letter .) }}
{{- end }}
{{- end }}
{{- join " " $pods }}
{{- end }}

{{/* A value for an argument or a variable. Kubernetes would expand $(NAME), and Helm would print 1e+06. */}}
{{- define "pg-quorum.text" -}}
{{ kindIs "string" . | ternary . (toJson .) | replace "$" "$$" }}
{{- end }}

{{/* Takes the root context and the end of an image's name. */}}
{{- define "pg-quorum.image" -}}
{{- $root := first . }}
{{- with $root.Values.image.repository }}{{ trimSuffix "/" . }}/{{ end -}}
pg-quorum-{{ last . }}:{{ include "pg-quorum.text" ($root.Values.image.tag | default $root.Chart.AppVersion) }}
{{- end }}

{{- define "pg-quorum.pullSecrets" -}}
imagePullSecrets: [{{ range .Values.image.pullSecrets }}{name: {{ quote . }}}, {{ end }}]
{{- end }}

{{/* The common fields of a pod. Takes the root context and a component's values. */}}
{{- define "pg-quorum.pod" -}}
{{- $values := last . -}}
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- if (first .).Values.image.pullSecrets }}
{{ include "pg-quorum.pullSecrets" (first .) }}
{{- end }}
{{- range $field := list "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $values $field }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{/* The common fields of a container. Takes the same. */}}
{{- define "pg-quorum.container" -}}
{{- $values := last . -}}
imagePullPolicy: {{ (first .).Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
resources: {{ $values.resources | default dict | toJson }}
env:
  - name: POD_NAME
    valueFrom:
      fieldRef: {fieldPath: metadata.name}
  {{- range $name, $value := $values.env }}
  - name: {{ quote $name }}
    value: {{ include "pg-quorum.text" $value | quote }}
  {{- end }}
{{- end }}

{{/* The archive's Secrets, which nodes and operator use alike. These take the values under `archive`. */}}
{{- define "pg-quorum.archiveArgs" -}}
{{- if .secret }}
- --archive-credentials=/etc/pg_quorum/archive/credentials
{{- end }}
{{- if .keySecret }}
- --archive-key=/etc/pg_quorum/archive-keys/key
{{- end }}
{{- end }}

{{/* Not empty if the archive is encrypted with the operator's key. An installation from 0.2.0 has none, nor the value. */}}
{{- define "pg-quorum.usesOwnArchiveKey" -}}
{{ if and .url (not .keySecret) (not .unencrypted) }}true{{ end }}
{{- end }}

{{- define "pg-quorum.archiveMounts" -}}
{{- if .secret }}
- {name: archive, mountPath: /etc/pg_quorum/archive, readOnly: true}
{{- end }}
{{- if .keySecret }}
- {name: archive-keys, mountPath: /etc/pg_quorum/archive-keys, readOnly: true}
{{- end }}
{{- end }}

{{/* They are optional, so that a wrong name does not stop the operator. A node refuses to start without its files. */}}
{{- define "pg-quorum.archiveVolumes" -}}
{{- range $name, $secret := dict "archive" .secret "archive-keys" .keySecret }}
{{- if $secret }}
- name: {{ $name }}
  secret: {secretName: {{ quote $secret }}, defaultMode: 0440, optional: true}
{{- end }}
{{- end }}
{{- end }}
