{{- /* It holds for all releases of the cluster, whichever tool applies them. */}}
{{- if .Values.crd.install }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: pg-quorum-nodes
  annotations: {{- include "pg-quorum.kept" . | nindent 4 }}
spec:
  matchConstraints:
    resourceRules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [statefulsets, statefulsets/scale, deployments]
        resourceNames: [pg-quorum-node-a, pg-quorum-node-b, pg-quorum-node-c, pg-quorum-operator]
  variables:
    # The nodes for each zone, before and after. The operator must keep its list too.
    - name: counts
      expression: >-
        [oldObject, object].map(it, request.kind.kind != 'Deployment' ? int(it.spec.?replicas.orValue(0)) :
        it.spec.template.spec.containers[0].?args.orValue([]).filter(arg, arg.startsWith('--nodes=')).size() / 3)
    - name: sufficient
      expression: int(oldObject.metadata.?annotations[?'pg-quorum.internal/sufficient-nodes'].orValue('99'))
    - name: zones
      expression: "[oldObject, object].map(it, it.metadata.?annotations[?'pg-quorum.internal/zone-name'].orValue(''))"
  validations:
    - expression: variables.counts[1] >= variables.counts[0] || variables.counts[1] >= variables.sufficient
      message: "cannot lower nodes.perZone: the nodes may have copies of databases. Set nodes.shrinkTo first, and wait for the operator"
    - expression: variables.zones[0] == variables.zones[1] || oldObject.status.?readyReplicas.orValue(0) == 0
      messageExpression: "'cannot change the zone ' + variables.zones[0] + ' to ' + variables.zones[1] + ': its nodes have their disks there'"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: pg-quorum-nodes
  annotations: {{- include "pg-quorum.kept" . | nindent 4 }}
spec:
  policyName: pg-quorum-nodes
  validationActions: [Deny]
{{- end }}
