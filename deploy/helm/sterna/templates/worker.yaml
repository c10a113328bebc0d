{{- $name := include "sterna.name" . }}
{{- $worker := merge (dict "role" "worker") . }}
# Workers read the policy for every check, so a change needs no restart.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-worker-policy
  labels: {{- include "sterna.labels" $worker | nindent 4 }}
data:
  worker.policy: {{ quote .Values.worker.policy }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-worker
  labels: {{- include "sterna.labels" $worker | nindent 4 }}
spec:
  {{- if .Values.stopped }}
  replicas: 0
  {{- else if eq .Values.autoscaling.mode "none" }}
  replicas: {{ .Values.worker.replicas }}
  {{- end }}
  selector:
    matchLabels: {{- include "sterna.selector" $worker | nindent 6 }}
  template:
    metadata:
      labels: {{- include "sterna.podLabels" $worker | nindent 8 }}
      annotations: {{- toYaml .Values.worker.podAnnotations | nindent 8 }}
    spec:
      {{- include "sterna.pod" $worker | nindent 6 }}
      {{- with .Values.worker.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      # After the drain timeout, a worker may need another 15 seconds to release its work.
      terminationGracePeriodSeconds: {{ add .Values.worker.drainTimeoutSeconds 30 }}
      containers:
        - name: worker
          args:
            - worker
            - --name=$(POD_NAME)
            # Workers learn the other coordinators, so a change of their number restarts no worker.
            - --join={{ $name }}-coordinator-0.{{ include "sterna.addressSuffix" . }},{{ $name }}.{{ include "sterna.domain" . }}:{{ .Values.network.grpcPort }}
            - --http={{ .Values.network.listenHost }}:{{ .Values.network.httpPort }}
            - --slots={{ .Values.worker.slots }}
            - --drain-timeout={{ int .Values.worker.drainTimeoutSeconds }}s
            - --policy=/etc/sterna/policy/worker.policy
          {{- include "sterna.container" $worker | nindent 10 }}
          ports:
            - { name: http, containerPort: {{ .Values.network.httpPort }} }
          volumeMounts:
            - { name: tmp, mountPath: /tmp }
            - { name: saved-rows, mountPath: /var/lib/sterna/saved-rows }
            - { name: policy, mountPath: /etc/sterna/policy, readOnly: true }
            {{- if .Values.tls.enabled }}
            - { name: tls, mountPath: /etc/sterna/tls, readOnly: true }
            {{- end }}
            {{- range $index, $secret := .Values.worker.secrets }}
            - { name: secret-{{ $index }}, mountPath: /etc/sterna/secrets/{{ $secret }}, readOnly: true }
            {{- end }}
            {{- with .Values.worker.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      {{- include "sterna.sidecars" $worker | nindent 6 }}
      volumes:
        - name: tmp
          {{- .Values.worker.tmpVolume | default (dict "emptyDir" dict) | toYaml | nindent 10 }}
        - name: saved-rows
          {{- .Values.worker.savedRowsVolume | default (dict "emptyDir" dict) | toYaml | nindent 10 }}
        - name: policy
          configMap:
            name: {{ $name }}-worker-policy
        {{- if .Values.tls.enabled }}
        - name: tls
          secret:
            secretName: {{ include "sterna.tlsSecret" $worker | quote }}
            defaultMode: 0440
        {{- end }}
        {{- range $index, $secret := .Values.worker.secrets }}
        - name: secret-{{ $index }}
          secret:
            secretName: {{ quote $secret }}
            defaultMode: 0440
        {{- end }}
        {{- with .Values.worker.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
