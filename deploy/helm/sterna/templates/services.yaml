{{- $coordinator := merge (dict "role" "coordinator") . }}
# Gives each coordinator a DNS name that survives a change of its IP address.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "sterna.name" . }}-coordinator
  labels: {{- include "sterna.labels" $coordinator | nindent 4 }}
spec:
  clusterIP: None
  # Coordinators become ready only after they have found each other.
  publishNotReadyAddresses: true
  selector: {{- include "sterna.selector" $coordinator | nindent 4 }}
  ports:
    - { name: grpc, port: {{ .Values.network.grpcPort }}, targetPort: grpc }
---
# For clients, new workers and the dashboard. Any ready coordinator forwards requests to the leader.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "sterna.name" . }}
  labels: {{- include "sterna.labels" $coordinator | nindent 4 }}
spec:
  selector: {{- include "sterna.selector" $coordinator | nindent 4 }}
  ports:
    - { name: grpc, port: {{ .Values.network.grpcPort }}, targetPort: grpc }
    - { name: http, port: {{ .Values.network.httpPort }}, targetPort: http }
