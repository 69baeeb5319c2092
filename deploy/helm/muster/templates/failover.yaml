{{- $mode := include "muster.failover" . }}
{{- if $mode }}
{{- $name := include "muster.name" . }}
{{- $writes := ne $mode "report" }}
{{- /* These objects are outside of the release's namespace, so their name includes it. */}}
{{- $fullName := print .Release.Namespace "." $name "-failover" }}
{{- $labels := include "muster.labels" (list . "operator") }}
{{- $subjects := list (dict "kind" "ServiceAccount" "name" $name "namespace" .Release.Namespace) | toJson }}
{{- if .Values.remote.join }}
{{- fail "failover.mode: with remote.join, the chart installs no operator: set it to off" }}
{{- end }}
{{- if and $writes (eq (int .Values.coordinator.replicas) 1) }}
{{- fail (print "failover.mode: " $mode " needs coordinator.replicas=3, because a single coordinator can die with its Node") }}
{{- end }}
{{- /* Only a real cluster lists its kinds. For "helm template", the version decides. */}}
{{- $apis := .Capabilities.APIVersions }}
{{- $probablyHasPolicies := and (not ($apis.Has "v1/Pod")) (semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version) }}
{{- $hasPolicies := or ($apis.Has "admissionregistration.k8s.io/v1/ValidatingAdmissionPolicy") $probablyHasPolicies }}
{{- if and $writes (not $hasPolicies) }}
{{- fail (print "failover.mode: " $mode " needs the API ValidatingAdmissionPolicy of Kubernetes 1.30, which limits the operator's rights") }}
{{- end }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $fullName }}
  labels:
    {{- $labels | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  {{- if $writes }}
  - {apiGroups: [""], resources: [nodes, pods/status], verbs: [patch]}
  {{- end }}
  {{- if eq $mode "replace" }}
  - {apiGroups: [""], resources: [pods], verbs: [delete]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $fullName }}
  labels:
    {{- $labels | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $fullName }}}
subjects: {{ $subjects }}
{{- $events := `{apiGroups: [""], resources: [events], verbs: [create]}` }}
{{- $leases := `{apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get]}` }}
{{- range $namespace, $rule := dict "default" $events "kube-node-lease" $leases }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $fullName }}
  namespace: {{ $namespace }}
  labels:
    {{- $labels | nindent 4 }}
rules: [{{ $rule }}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $fullName }}
  namespace: {{ $namespace }}
  labels:
    {{- $labels | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $fullName }}}
subjects: {{ $subjects }}
{{- end }}
{{- if $writes }}
---
# The rights above are wider than the operator needs, and the container "coordinator" has them too. This policy narrows them.
# Its rules name the fields that may change, so they also cover the fields of later versions of Kubernetes.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $fullName }}
  labels:
    {{- $labels | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [nodes, pods/status]}
      - {apiGroups: [""], apiVersions: [v1], operations: [DELETE], resources: [pods]}
  matchConditions:
    - name: is-muster
      expression: request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:{{ $name }}'
  variables:
    - {name: new, expression: dyn(object)}
    - {name: old, expression: dyn(oldObject)}
    - {name: isNode, expression: request.resource.resource == 'nodes'}
    - {name: isDeletion, expression: request.operation == 'DELETE'}
    - {name: isStatus, expression: '!variables.isNode && !variables.isDeletion'}
    {{- range $version := list "new" "old" }}
    - name: {{ $version }}Taints
      expression: variables.{{ $version }}.?spec.?taints.orValue([])
    - name: {{ $version }}Conditions
      expression: variables.{{ $version }}.?status.?conditions.orValue([])
    {{- end }}
    {{- range $part := list "metadata" "spec" "status" }}
    # The keys that were added, changed or removed.
    - name: {{ $part }}Changes
      expression: >-
        variables.new.{{ $part }}.filter(k, !(k in variables.old.{{ $part }}) || variables.new.{{ $part }}[k] != variables.old.{{ $part }}[k]) +
        variables.old.{{ $part }}.filter(k, !(k in variables.new.{{ $part }}))
    {{- end }}
  validations:
    - message: muster may change no metadata
      expression: variables.isDeletion || variables.metadataChanges.all(k, k in ['managedFields', 'resourceVersion', 'generation'])
    - message: on a Node, muster may change only the taint muster.dev/lost:NoSchedule
      expression: >-
        !variables.isNode || (
          variables.specChanges.all(k, k == 'taints') &&
          variables.newTaints.filter(t, t.key != 'muster.dev/lost') == variables.oldTaints.filter(t, t.key != 'muster.dev/lost') &&
          variables.newTaints.all(t, t.key != 'muster.dev/lost' || t.effect == 'NoSchedule'))
    - message: on a pod, muster may only set the condition Ready to False
      expression: >-
        !variables.isStatus || (
          variables.statusChanges.all(k, k == 'conditions') &&
          variables.newConditions.filter(c, c.type != 'Ready') == variables.oldConditions.filter(c, c.type != 'Ready') &&
          variables.newConditions.filter(c, c.type == 'Ready').map(c, c.status) == ['False'])
    - message: muster may delete only a pod that is not Ready
      expression: >-
        !variables.isDeletion || !variables.oldConditions.exists(c, c.type == 'Ready' && c.status == 'True')
    - message: muster may delete only a ReplicaSet's pod, or a pod that is already terminating
      expression: >-
        !variables.isDeletion || has(variables.old.metadata.deletionTimestamp) ||
        variables.old.metadata.?ownerReferences.orValue([]).exists(o,
          o.apiVersion == 'apps/v1' && o.kind == 'ReplicaSet' && o.?controller.orValue(false))
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $fullName }}
  labels:
    {{- $labels | nindent 4 }}
spec:
  policyName: {{ $fullName }}
  validationActions: [Deny]
{{- end }}
{{- end }}
