{{- if and .Values.tls.enabled .Values.tls.certManager.issuerName }}
{{- range $role := list "coordinator" "worker" }}
{{- $context := merge (dict "role" $role) $ }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ include "sterna.name" $ }}-{{ $role }}
  labels: {{- include "sterna.labels" $context | nindent 4 }}
spec:
  secretName: {{ include "sterna.tlsSecret" $context | quote }}
  commonName: {{ include "sterna.name" $ }}-{{ $role }}
  subject:
    organizationalUnits: [sterna-{{ $role }}]
  # For browsers and Prometheus. Sterna itself checks only the role.
  dnsNames: [localhost{{ if eq $role "coordinator" }},{{ include "sterna.serviceHosts" $ }}{{ end }}]
  usages: [digital signature, server auth, client auth]
  privateKey: { algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Always }
  issuerRef:
    name: {{ quote $.Values.tls.certManager.issuerName }}
    kind: {{ $.Values.tls.certManager.issuerKind }}
{{- end }}
{{- end }}
