{{- $name := include "muster.name" . }}
{{- $this := list . "outpost" }}
{{- $remote := .Values.remote }}
apiVersion: apps/v1
kind: {{ empty $remote.join | ternary "DaemonSet" "Deployment" }}
metadata:
  {{- include "muster.metadata" (list . "outpost" "-outpost") | nindent 2 }}
spec:
  {{- if $remote.join }}
  replicas: 1
  # The new pod can replace only an outpost that is disconnected.
  strategy: {type: Recreate}
  {{- else }}
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 10%, maxSurge: 0}}
  {{- end }}
  selector:
    matchLabels:
      {{- include "muster.selector" $this | nindent 6 }}
  template:
    {{- include "muster.pod" $this | nindent 4 }}
      {{- if not (or $remote.join .Values.outpost.tolerations) }}
      tolerations: [{operator: Exists}]
      {{- end }}
      containers:
        - {{- include "muster.container" $this | nindent 10 }}
          args:
            - agent
            - --outpost
            - --data-dir=/var/lib/muster/agent
            - --node={{ empty $remote.join | ternary "$(NODE)" $remote.name }}
            - {{ print "--join=" (join "," $remote.join | default (print $name ":7700")) | quote }}
            - --outpost-listen=:7703
            - --metrics-auth=except-health
            {{- with .Values.outpost.allow }}
            - {{ print "--check-allow=" (join "," .) | quote }}
            {{- end }}
            {{- range .Values.outpost.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - name: MUSTER_AGENT_TOKEN
              valueFrom: {secretKeyRef: {name: {{ default (print $name "-outpost") $remote.tokenSecretName | quote }}, key: token}}
          ports: [{name: metrics, containerPort: 7703}]
          {{- include "muster.liveness" $this | nindent 10 }}
          readinessProbe:
            httpGet: {scheme: HTTPS, port: metrics, path: /readyz}
            periodSeconds: 5
            timeoutSeconds: 3
          volumeMounts:
            - {name: data, mountPath: /var/lib/muster}
            {{- range .Values.outpost.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - {name: data, emptyDir: {}}
        {{- range .Values.outpost.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
