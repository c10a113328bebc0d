{{- range $role := list "coordinator" "worker" }}
{{- $context := merge (dict "role" $role) $ }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "sterna.name" $ }}-{{ $role }}
  labels: {{- include "sterna.labels" $context | nindent 4 }}
spec:
  maxUnavailable: 1
  {{- if eq $role "worker" }}
  # Workers that are not ready hold no work, and must not block the drain of a node.
  unhealthyPodEvictionPolicy: AlwaysAllow
  {{- end }}
  selector:
    matchLabels: {{- include "sterna.selector" $context | nindent 6 }}
{{- end }}
