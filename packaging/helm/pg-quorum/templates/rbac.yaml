{{- /* All that there can be: kubectl applies this Role even if it is refused a lower nodes.perZone. */}}
{{- $pods := include "pg-quorum.nodePods" (dict "Values" (dict "nodes" (dict "perZone" 16))) | splitList " " }}
{{- range list "node" "operator" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: pg-quorum-{{ . }}
  labels: {{- include "pg-quorum.labels" . | nindent 4 }}
  annotations: {{ toJson $.Values.archive.serviceAccountAnnotations }}
---
{{- end }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: pg-quorum-operator
  labels: {{- include "pg-quorum.labels" "operator" | nindent 4 }}
rules:
  # The Lease. A creation cannot be limited by name.
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, update], resourceNames: [pg-quorum-operator]}
  # Databases, which the HTTP API also writes, and all credentials.
  - {apiGroups: [pg-quorum.internal], resources: [databases], verbs: [get, list, watch, create, update, patch, delete]}
  - {apiGroups: [pg-quorum.internal], resources: [databases/status], verbs: [patch]}
  - {apiGroups: [events.k8s.io], resources: [events], verbs: [create, patch]}
  - {apiGroups: [""], resources: [secrets], verbs: [get, list, watch, create, update, patch, delete]}
  # Computes, the leader's label, and the budgets of computes and nodes.
  - {apiGroups: [""], resources: [pods], verbs: [get, list, watch, create, patch, delete]}
  - {apiGroups: [policy], resources: [poddisruptionbudgets], verbs: [get, create, patch, delete]}
  - {apiGroups: [""], resources: [pods/resize], verbs: [patch]}
  - {apiGroups: [""], resources: [configmaps], verbs: [get], resourceNames: [pg-quorum-computes]}
  # Storage nodes. A claim is deleted only if its persistent volume no longer exists.
  - {apiGroups: [apps], resources: [statefulsets], verbs: [list]}
  # The note that nodes are empty.
  - {apiGroups: [apps], resources: [statefulsets], verbs: [patch], resourceNames: [pg-quorum-node-a, pg-quorum-node-b, pg-quorum-node-c]}
  - {apiGroups: [apps], resources: [deployments], verbs: [get, patch], resourceNames: [pg-quorum-operator]}
  - {apiGroups: [""], resources: [pods/status], verbs: [patch], resourceNames: {{ toJson $pods }}}
  - {apiGroups: [""], resources: [pods/eviction], verbs: [create], resourceNames: {{ toJson $pods }}}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [list]}
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [patch, delete]
    resourceNames:
      {{- range $pods }}
      - data-{{ . }}
      {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: pg-quorum-operator
  labels: {{- include "pg-quorum.labels" "operator" | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: pg-quorum-operator}
subjects:
  - {kind: ServiceAccount, name: pg-quorum-operator, namespace: {{ quote .Release.Namespace }}}
