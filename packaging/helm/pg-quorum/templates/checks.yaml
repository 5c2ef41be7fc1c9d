{{- /* The refusals that values.schema.json cannot express, or cannot explain. */}}
{{- if and (ne (len .Values.zones) 3) (or .Values.zones (not .Values.trial)) }}
{{- fail (printf "invalid zones: expected three, as in --set 'zones={x,y,z}'. `kubectl get nodes -L %s` shows yours. For a trial on one machine, use values-trial.yaml" .Values.zoneLabel) }}
{{- end }}

{{- if and (or .Values.archive.secret .Values.archive.keySecret) (not .Values.archive.url) (not .Values.nodes.settings.restore_from) }}
{{- fail "missing archive.url: the archive's Secrets are set, but nothing would be archived" }}
{{- end }}

{{- range $major, $_ := .Values.computes.images }}
{{- if not (has $major (toStrings $.Values.computes.postgres)) }}
{{- fail (printf "unused image in computes.images: add %s to computes.postgres" $major) }}
{{- end }}
{{- end }}

{{- if or (eq (int .Values.nodes.shrinkTo) 1) (gt (int .Values.nodes.shrinkTo) (int .Values.nodes.perZone)) }}
{{- fail "invalid nodes.shrinkTo: expected 2 to nodes.perZone, or 0" }}
{{- end }}

{{- with .Values.nodes.expandTo }}
{{- if lt (include "pg-quorum.bytes" . | int64) (include "pg-quorum.bytes" $.Values.nodes.storage.size | int64) }}
{{- fail "invalid nodes.expandTo: it is below nodes.storage.size, and a disk cannot shrink" }}
{{- end }}
{{- end }}

{{- if hasKey (.Values.nodes.affinity | default dict) "nodeAffinity" }}
{{- fail "cannot set nodes.affinity.nodeAffinity, which has the zone: use nodes.nodeSelector" }}
{{- end }}

{{- /* The rest needs a cluster, which Argo CD and `helm template` lack. For them, guard.yaml and Kubernetes itself refuse the same. */}}
{{- /* Claims outlive a release, so this also guards a new installation. */}}
{{- range list "a" "b" "c" }}
{{- with lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-pg-quorum-node-%s-%d" . (int $.Values.nodes.perZone)) }}
{{- if not (dig "metadata" "annotations" "pg-quorum.internal/sufficient-nodes" "" .) }}
{{- fail (printf "cannot lower nodes.perZone: the claim %s may have copies of databases. Set nodes.shrinkTo first, and wait for the operator" .metadata.name) }}
{{- end }}
{{- end }}
{{- end }}

{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace "pg-quorum-node-a" }}
{{- $installed := get .metadata.annotations "pg-quorum.internal/storage" }}
{{- if ne $installed (toJson $.Values.nodes.storage) }}
{{- fail (printf "cannot change nodes.storage from %s while the StatefulSets exist: for larger disks, set nodes.expandTo" $installed) }}
{{- end }}
{{- end }}

{{- /* A disk cannot leave its zone. A misspelt zone has no ready node, and can be corrected. */}}
{{- range $index, $letter := list "a" "b" "c" }}
{{- $zone := index ($.Values.zones | default (list "a" "b" "c")) $index }}
{{- $set := lookup "apps/v1" "StatefulSet" $.Release.Namespace (print "pg-quorum-node-" $letter) }}
{{- $installed := dig "metadata" "annotations" "pg-quorum.internal/zone-name" $zone $set }}
{{- if and (ne $installed $zone) (dig "status" "readyReplicas" 0 $set) }}
{{- fail (printf "cannot change the zone %s to %s: its nodes have their disks there" $installed $zone) }}
{{- end }}
{{- end }}
