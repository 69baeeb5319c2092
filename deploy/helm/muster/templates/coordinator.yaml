{{- if not .Values.remote.join }}
{{- $name := include "muster.name" . }}
{{- $this := list . "coordinator" }}
{{- $replicas := int .Values.coordinator.replicas }}
{{- $etcd := .Values.externalEtcd }}
{{- $running := dig "spec" "replicas" 0 (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) | int }}
{{- if and (gt $running $replicas) (not $etcd.endpoints) }}
{{- fail "coordinator.replicas: one of three coordinators has no quorum: first remove the others, as docs/reference/helm.md describes" }}
{{- end }}
{{- if regexMatch `"--(notify|webhook|alertmanager|heartbeat)[="]` (toJson .Values.coordinator.extraArgs) }}
{{- fail "coordinator.extraArgs: the URL of a receiver is secret: put it into the Secret of receivers.secretName" }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "muster.metadata" (list . "coordinator" "") | nindent 2 }}
spec:
  replicas: {{ $replicas }}
  serviceName: {{ $name }}-peers
  # A coordinator is ready only with a leader, so it can't wait for the one before it.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "muster.selector" $this | nindent 6 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ quote .Values.coordinator.storage.size }}}}
        {{- with .Values.coordinator.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
  template:
    {{- include "muster.pod" $this | nindent 4 }}
      serviceAccountName: {{ $name }}
      {{- if not .Values.coordinator.affinity }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
            - weight: 100
              podAffinityTerm:
                topologyKey: {{ . }}
                labelSelector:
                  matchLabels:
                    {{- include "muster.selector" $this | nindent 20 }}
            {{- end }}
      {{- end }}
      containers:
        - {{- include "muster.container" $this | nindent 10 }}
          args:
            - coordinator
            - --data-dir=/var/lib/muster/coordinator
            - --name=$(POD)
            - --advertise=$(POD)
            {{- range until $replicas }}
            - --join={{ $name }}-{{ . }}:7700
            {{- end }}
            - --kubernetes-secret={{ $name }}-coordinator
            # The kubelet has no certificate for its probes.
            - --metrics-auth=except-health
            {{- if .Values.ping.enabled }}
            - --ping-listen=:7705
            {{- end }}
            {{- with .Values.page.externalURL }}
            - {{ print "--external-url=" . | quote }}
            {{- end }}
            {{- if .Values.receivers.secretName }}
            - --config-file=/etc/muster/receivers/receivers.yaml
            {{- end }}
            {{- with $etcd.endpoints }}
            - {{ print "--etcd-endpoints=" (join "," .) | quote }}
            {{- end }}
            {{- if $etcd.caSecretName }}
            - --etcd-ca=/etc/muster/etcd-ca/ca.crt
            {{- end }}
            {{- if $etcd.certSecretName }}
            - --etcd-cert=/etc/muster/etcd-cert/tls.crt
            - --etcd-key=/etc/muster/etcd-cert/tls.key
            {{- end }}
            {{- with $etcd.user }}
            - {{ print "--etcd-user=" . | quote }}
            {{- end }}
            {{- if $etcd.passwordSecretName }}
            - --etcd-password-file=/etc/muster/etcd-password/password
            {{- end }}
            {{- range .Values.coordinator.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: MUSTER_CONFIG, value: /var/lib/muster/coordinator/client.yaml}
          ports:
            - {name: api, containerPort: 7700}
            - {name: metrics, containerPort: 7701}
            {{- if .Values.ping.enabled }}
            - {name: ping, containerPort: 7705}
            {{- end }}
          {{- include "muster.liveness" $this | nindent 10 }}
          # A takeover must not remove the pods from the Services, because they keep the pings until the next leader.
          readinessProbe:
            httpGet: {scheme: HTTPS, port: metrics, path: /readyz}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 10
          {{- if semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version }}
          # The Services need a moment to drop the pod.
          lifecycle: {preStop: {sleep: {seconds: 2}}}
          {{- end }}
          {{- $secrets := dict "receivers" .Values.receivers.secretName "etcd-ca" $etcd.caSecretName "etcd-cert" $etcd.certSecretName }}
          {{- $_ := set $secrets "etcd-password" $etcd.passwordSecretName }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/muster}
            - {name: tmp, mountPath: /tmp}
            {{- range $volume, $secret := $secrets }}
            {{- if $secret }}
            - {name: {{ $volume }}, mountPath: /etc/muster/{{ $volume }}, readOnly: true}
            {{- end }}
            {{- end }}
        - {{- include "muster.container" (list . "operator") | nindent 10 }}
          args:
            - operator
            - --name={{ $name }}
            - --coordinator=$(POD)
            - --server={{ $name }}:7700
            {{- with include "muster.failover" . }}
            - --failover={{ . }}
            {{- end }}
            {{- range $client, $role := include "muster.clients" . | fromYaml }}
            - --clients={{ $client }}={{ $role }}
            {{- end }}
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: MUSTER_CONFIG, value: /var/lib/muster/coordinator/client.yaml}
          volumeMounts:
            - {name: data, mountPath: /var/lib/muster, readOnly: true}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- range $volume, $secret := $secrets }}
        {{- if $secret }}
        - {name: {{ $volume }}, secret: {secretName: {{ quote $secret }}, defaultMode: 288}} # 0440
        {{- end }}
        {{- end }}
{{- if gt $replicas 1 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "muster.metadata" (list . "coordinator" "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "muster.selector" $this | nindent 6 }}
{{- end }}
{{- end }}
