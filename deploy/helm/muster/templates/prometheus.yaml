{{- if and .Values.serviceMonitor.enabled (not .Values.remote.join) }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "muster.metadata" (list . "coordinator" "") | nindent 2 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "muster.selector" (list . "coordinator") | nindent 6 }}
  endpoints:
    {{- /* The alerts and dashboards depend on these job names. */}}
    {{- range $job, $path := dict "muster-coordinator" "/metrics" "muster-checks" "/metrics/checks" }}
    - port: metrics
      path: {{ $path }}
      scheme: https
      tlsConfig:
        # The server's certificate is from muster's own CA. A false server can't reuse a client certificate, unlike a token.
        insecureSkipVerify: true
        cert: {secret: {name: {{ include "muster.name" $ }}-prometheus, key: tls.crt}}
        keySecret: {name: {{ include "muster.name" $ }}-prometheus, key: tls.key}
      interval: {{ $.Values.serviceMonitor.interval }}
      # "namespace" is that of a check, and "instance" is its target.
      honorLabels: true
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ $job }}}
        # The rules expect that only "instance" changes with the leader.
        - {action: labeldrop, regex: pod|container|endpoint|service}
    {{- end }}
{{- end }}
{{- if and .Values.prometheusRule.enabled (not .Values.remote.join) }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "muster.metadata" (list . "coordinator" "") | nindent 2 }}
    {{- with .Values.prometheusRule.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  groups:
    {{- /* "make gen" copies the file from deploy/prometheus. */}}
    {{- range (.Files.Get "files/muster-alerts.yml" | fromYaml).groups }}
    {{- $rules := list }}
    {{- range .rules }}
    {{- if not (has .alert $.Values.prometheusRule.exclude) }}
    {{- $rules = append $rules . }}
    {{- end }}
    {{- end }}
    - {{- set . "rules" $rules | toYaml | nindent 6 }}
    {{- end }}
{{- end }}
