{{- if and .Values.page.enabled (not .Values.remote.join) }}
{{- $this := list . "page" }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "muster.metadata" (list . "page" "-page") | nindent 2 }}
spec:
  replicas: 1
  selector:
    matchLabels:
      {{- include "muster.selector" $this | nindent 6 }}
  template:
    {{- include "muster.pod" $this | nindent 4 }}
      containers:
        - {{- include "muster.container" $this | nindent 10 }}
          args:
            - ui
            - --config=/etc/muster/client/client.yaml
            - --listen=:7707
            {{- if not (has "--public" .Values.page.extraArgs) }}
            - --token-file=/etc/muster/client/token
            {{- end }}
            {{- with .Values.page.externalURL }}
            - {{ print "--external-url=" . | quote }}
            {{- end }}
            {{- range .Values.page.extraArgs }}
            - {{ quote . }}
            {{- end }}
          ports: [{name: http, containerPort: 7707}]
          readinessProbe: {tcpSocket: {port: http}, periodSeconds: 5}
          livenessProbe: {tcpSocket: {port: http}, failureThreshold: 6}
          volumeMounts: [{name: client, mountPath: /etc/muster/client, readOnly: true}]
      volumes:
        # The pod waits until the operator has written these keys.
        - name: client
          secret:
            secretName: {{ include "muster.name" . }}-page
            items: [{key: client.yaml, path: client.yaml}, {key: token, path: token}]
---
apiVersion: v1
kind: Service
metadata:
  {{- include "muster.metadata" (list . "page" "-page") | nindent 2 }}
  annotations: {{ toJson .Values.page.service.annotations }}
spec:
  type: {{ .Values.page.service.type }}
  selector:
    {{- include "muster.selector" $this | nindent 4 }}
  ports: [{name: http, port: 80, targetPort: http}]
{{- end }}
