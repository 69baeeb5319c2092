{{/* The beginning of all names. It leaves room for the longest suffix, and for the hash in a StatefulSet's labels. */}}
{{- define "muster.name" -}}
{{- $name := contains "muster" .Release.Name | ternary .Release.Name (print .Release.Name "-muster") -}}
{{- default $name .Values.fullnameOverride | replace "." "-" | trunc 50 | trimSuffix "-" -}}
{{- end -}}

{{/* These templates take a list of the root and a component. */}}
{{- define "muster.selector" -}}
app.kubernetes.io/name: muster
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end -}}

{{- define "muster.labels" -}}
{{ include "muster.selector" . }}
{{- with first . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | replace "+" "_" | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}
{{- end -}}

{{/* The metadata of an object. It takes a list of the root, a component and the name's suffix. */}}
{{- define "muster.metadata" -}}
name: {{ include "muster.name" (first .) }}{{ last . }}
namespace: {{ (first .).Release.Namespace | quote }}
labels:
  {{- include "muster.labels" (initial .) | nindent 2 }}
{{- end -}}

{{/* The metadata of a component's pods, and the beginning of their spec. */}}
{{- define "muster.pod" -}}
{{- $root := first . -}}
{{- $values := get $root.Values (last .) -}}
{{- if eq (last .) "coordinator" -}}
{{- /* The operator's taint must not keep a coordinator away from its volume, also after failover was turned off. */ -}}
{{- $lost := dict "key" "muster.dev/lost" "operator" "Exists" "effect" "NoSchedule" -}}
{{- $values = set (deepCopy $values) "tolerations" (append ($values.tolerations | default list) $lost) -}}
{{- end -}}
metadata:
  labels:
    {{- include "muster.labels" . | nindent 4 }}
  {{- with $values.podAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  enableServiceLinks: false
  automountServiceAccountToken: {{ has (last .) (list "coordinator" "discovery") }}
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
    {{- if eq (last .) "outpost" }}
    # ICMP without NET_RAW
    sysctls: [{name: net.ipv4.ping_group_range, value: "65532 65532"}]
    {{- end }}
  # With Kubernetes' default of 5, an outside name costs four times as many queries.
  dnsConfig: {options: [{name: ndots, value: "1"}]}
  {{- with $root.Values.image.pullSecrets }}
  imagePullSecrets:
    {{- range . }}
    - name: {{ quote . }}
    {{- end }}
  {{- end }}
  {{- range $key := list "priorityClassName" "nodeSelector" "tolerations" "affinity" }}
  {{- with get $values $key }}
  {{ $key }}: {{ toJson . }}
  {{- end }}
  {{- end }}
{{- end -}}

{{/* The fields that all containers have. */}}
{{- define "muster.container" -}}
{{- $root := first . -}}
{{- /* Without toJson, a large number would get an exponent. */ -}}
{{- $tag := default $root.Chart.AppVersion $root.Values.image.tag | toJson | trimAll `"` -}}
name: {{ last . }}
image: {{ print $root.Values.image.repository ":" $tag | quote }}
imagePullPolicy: {{ $root.Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
resources: {{ toJson (get $root.Values (last .)).resources }}
{{- end -}}

{{/* The probes of a server's port "metrics". The port answers only after the join, which may wait for an admin.
     A disconnected outpost is restarted after 11 minutes, because only a new container gets the current token. */}}
{{- define "muster.liveness" -}}
startupProbe:
  httpGet: {scheme: HTTPS, port: metrics, path: /healthz}
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 43200
{{- $isOutpost := eq (last .) "outpost" }}
livenessProbe:
  httpGet: {scheme: HTTPS, port: metrics, path: {{ ternary "/readyz" "/healthz" $isOutpost }}}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: {{ ternary 66 6 $isOutpost }}
{{- end -}}

{{/* The client configs that the operator keeps, as a map from the end of a Secret's name to a role. */}}
{{- define "muster.clients" -}}
{{- if .Values.page.enabled }}
page: viewer
{{- end }}
{{- if .Values.discovery.enabled }}
discovery: editor
{{- end }}
{{- if .Values.serviceMonitor.enabled }}
prometheus: viewer
{{- end }}
{{- range .Values.operator.roles }}
{{ . }}: {{ . }}
{{- end }}
{{- end -}}

{{/* The value of failover.mode, or nothing if it is off. */}}
{{- define "muster.failover" -}}
{{- /* After "helm upgrade --reuse-values" from an older chart, the whole key is missing. */ -}}
{{- $mode := get (.Values.failover | default dict) "mode" | default "off" -}}
{{- if ne $mode "off" }}{{ $mode }}{{ end -}}
{{- end -}}
