{{- if .Values.podMonitor.enabled }}
{{- range $role := list "coordinator" "worker" }}
{{- $context := merge (dict "role" $role) $ }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "sterna.name" $ }}-{{ $role }}
  labels:
    {{- include "sterna.labels" $context | nindent 4 }}
    {{- with $.Values.podMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels: {{- include "sterna.selector" $context | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      interval: 15s
      relabelings:
        # The autoscaler selects its cluster by this label.
        - { targetLabel: sterna_cluster, replacement: {{ include "sterna.name" $ }} }
      {{- if $.Values.tls.enabled }}
      scheme: https
      authorization:
        credentials:
          name: {{ required "with TLS, podMonitor.enabled needs podMonitor.tokenSecret" $.Values.podMonitor.tokenSecret | quote }}
          key: token
      tlsConfig:
        # Pod addresses change, but every certificate is valid for this name.
        serverName: localhost
        ca:
          secret: { name: {{ include "sterna.tlsSecret" $context | quote }}, key: ca.crt }
      {{- end }}
{{- end }}
{{- end }}
