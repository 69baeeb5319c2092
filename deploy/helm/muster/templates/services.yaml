{{- if not .Values.remote.join }}
{{- $this := list . "coordinator" }}
apiVersion: v1
kind: Service
metadata:
  {{- include "muster.metadata" (list . "coordinator" "") | nindent 2 }}
  annotations: {{ toJson .Values.coordinator.service.annotations }}
spec:
  type: {{ .Values.coordinator.service.type }}
  selector:
    {{- include "muster.selector" $this | nindent 4 }}
  ports: [{name: api, port: 7700, targetPort: api}]
---
apiVersion: v1
kind: Service
metadata:
  {{- include "muster.metadata" (list . "coordinator" "-peers") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "muster.selector" $this | nindent 4 }}
  ports: [{name: metrics, port: 7701, targetPort: metrics}]
{{- range until (int .Values.coordinator.replicas) }}
---
# The coordinator's address. Unlike the pod's own name in DNS, it leads to a new pod at once, because no cache has an old IP.
apiVersion: v1
kind: Service
metadata:
  {{- include "muster.metadata" (list $ "coordinator" (print "-" .)) | nindent 2 }}
spec:
  publishNotReadyAddresses: true
  selector:
    {{- include "muster.selector" $this | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ include "muster.name" $ }}-{{ . }}
  ports: [{name: api, port: 7700, targetPort: api}{{ if $.Values.ping.enabled }}, {name: ping, port: 7705, targetPort: ping}{{ end }}]
{{- end }}
{{- if .Values.ping.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "muster.metadata" (list . "coordinator" "-ping") | nindent 2 }}
  annotations: {{ toJson .Values.ping.service.annotations }}
spec:
  type: {{ .Values.ping.service.type }}
  selector:
    {{- include "muster.selector" $this | nindent 4 }}
  ports: [{name: ping, port: 80, targetPort: ping}]
{{- end }}
{{- end }}
