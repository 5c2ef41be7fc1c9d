{{/* No name or selector depends on the release's name, so that any later release in the namespace finds the data. */}}
{{/* After `helm upgrade --reuse-values`, the values that an earlier chart lacked are missing. */}}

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
{{- with get ($root.Values.image.digests | default dict) (last .) }}@{{ . }}{{ end }}
{{- end }}

{{/* The annotations that keep Helm, Argo CD and Flux from deleting an object. */}}
{{- define "pg-quorum.kept" -}}
helm.sh/resource-policy: keep
argocd.argoproj.io/sync-options: Prune=false,Delete=false
kustomize.toolkit.fluxcd.io/prune: disabled
{{- end }}

{{/* The metadata of all pods. A mesh's proxy would change the addresses that a gateway has signed. */}}
{{- define "pg-quorum.podDefaults" -}}
labels:
  sidecar.istio.io/inject: "false"
  istio.io/dataplane-mode: none
annotations:
  linkerd.io/inject: disabled
  cluster-autoscaler.kubernetes.io/safe-to-evict: "true"
{{- end }}

{{/* A pod's metadata. Takes a component's values, its own labels as YAML, and its own annotations. */}}
{{- define "pg-quorum.podMetadata" -}}
{{- $own := dict "labels" (index . 1 | fromYaml) "annotations" (last .) }}
{{- $given := dict "labels" ((first .).podLabels | default dict) "annotations" ((first .).podAnnotations | default dict) }}
{{- merge $own $given (include "pg-quorum.podDefaults" . | fromYaml) | toYaml }}
{{- end }}

{{/* A workload identity reaches only new pods. */}}
{{- define "pg-quorum.identityChecksum" -}}
{{ toJson .Values.archive.serviceAccountAnnotations | sha256sum }}
{{- end }}

{{- define "pg-quorum.architecture" -}}
kubernetes.io/arch: {{ .Values.architecture | default "amd64" }}
{{- end }}

{{/* Takes a quantity of memory, and returns its bytes. */}}
{{- define "pg-quorum.bytes" -}}
{{- $text := include "pg-quorum.text" . }}
{{- $units := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- $unit := regexFind "[A-Za-z]*$" $text }}
{{- mulf (trimSuffix $unit $text) (get $units $unit) | int64 }}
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
  {{- if not (first .).Values.anyUser }}
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- if (first .).Values.image.pullSecrets }}
{{ include "pg-quorum.pullSecrets" (first .) }}
{{- end }}
nodeSelector: {{ merge (include "pg-quorum.architecture" (first .) | fromYaml) ($values.nodeSelector | default dict) | toJson }}
{{- with $values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- with $values.priorityClassName | default (ternary "pg-quorum-service" "" (first .).Values.crd.install) }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end }}

{{/* Prefers a machine without another pod of the component. Takes its values and its name. */}}
{{- define "pg-quorum.affinity" -}}
{{- $selector := dict "matchLabels" (include "pg-quorum.labels" (last .) | fromYaml) }}
{{- $term := dict "weight" 100 "podAffinityTerm" (dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector) }}
{{- $affinity := dict "podAntiAffinity" (dict "preferredDuringSchedulingIgnoredDuringExecution" (list $term)) }}
{{- range $key, $value := (first .).affinity }}
{{- $_ := set $affinity $key $value }}
{{- end }}
{{- toYaml $affinity }}
{{- end }}

{{/* The common fields of a container. Takes the root context and a component's values. */}}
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
