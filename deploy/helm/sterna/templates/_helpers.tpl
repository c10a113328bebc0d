{{/* The prefix of all names. With "-coordinator", it fits the 52 characters of a StatefulSet. */}}
{{- define "sterna.name" -}}
{{- $name := ternary .Release.Name (printf "%s-sterna" .Release.Name) (contains "sterna" .Release.Name) -}}
{{- $name | trunc 40 | trimSuffix "-" -}}
{{- end }}

{{/* The DNS suffix of the Services in this namespace. */}}
{{- define "sterna.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.network.clusterDomain }}
{{- end }}

{{/* What follows a coordinator's pod name in its address. */}}
{{- define "sterna.addressSuffix" -}}
{{ include "sterna.name" . }}-coordinator.{{ include "sterna.domain" . }}:{{ .Values.network.grpcPort }}
{{- end }}

{{/* The addresses of all coordinators, separated by commas. */}}
{{- define "sterna.join" -}}
{{- range $ordinal := until (int .Values.coordinator.replicas) -}}
{{ if $ordinal }},{{ end }}{{ include "sterna.name" $ }}-coordinator-{{ $ordinal }}.{{ include "sterna.addressSuffix" $ }}
{{- end -}}
{{- end }}

{{/* The host names of the Service for clients, separated by commas. */}}
{{- define "sterna.serviceHosts" -}}
{{- $name := include "sterna.name" . -}}
{{ $name }},{{ $name }}.{{ .Release.Namespace }},{{ $name }}.{{ .Release.Namespace }}.svc,{{ $name }}.{{ include "sterna.domain" . }}
{{- end }}

{{/* Refuses an upgrade that the installed coordinators could not follow. */}}
{{- define "sterna.checkUpgrade" -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-coordinator" (include "sterna.name" .)) -}}
{{- $old := int .spec.replicas -}}
{{- $new := int $.Values.coordinator.replicas -}}
{{- /* The remaining pods must be a quorum, in case the others are still members. */ -}}
{{- if and (gt $old 2) (le (mul 2 $new) $old) -}}
{{- fail (printf "lower coordinator.replicas from %d to %d in smaller steps: see docs/operations/kubernetes.md" $old $new) -}}
{{- end -}}
{{- /* A rolling update would wait forever, because the other coordinators refuse a new version. */ -}}
{{- $image := include "sterna.image" (merge (dict "role" "coordinator") $) -}}
{{- if and $old (not $.Values.stopped) (ne $image (first .spec.template.spec.containers).image) -}}
{{- fail "the coordinators' image cannot change while they run: first upgrade with --set stopped=true, then without it" -}}
{{- end -}}
{{- if not (has (printf "--advertise=$(POD_NAME).%s" (include "sterna.addressSuffix" $)) (first .spec.template.spec.containers).args) -}}
{{- fail "network.clusterDomain and network.grpcPort cannot change, because Raft stores the coordinators' addresses" -}}
{{- end -}}
{{- end -}}
{{- end }}

{{/*
The remaining templates take the root context with a role, coordinator or worker:
  include "sterna.labels" (merge (dict "role" "worker") .)
*/}}

{{- define "sterna.selector" -}}
app.kubernetes.io/name: sterna
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: {{ .role }}
{{- end }}

{{- define "sterna.labels" -}}
{{ include "sterna.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{- define "sterna.podLabels" -}}
{{- $selector := include "sterna.selector" . | fromYaml -}}
{{- $labels := (get .Values .role).podLabels | default dict -}}
{{- range keys $selector -}}
{{- if hasKey $labels . -}}
{{- fail (printf "%s.podLabels cannot set %s, by which the chart selects its pods" $.role .) -}}
{{- end -}}
{{- end -}}
{{- merge $selector $labels | toYaml -}}
{{- end }}

{{/* Follows the main container. Kubernetes runs a sidecar with a restart policy as an init container. */}}
{{- define "sterna.sidecars" -}}
{{- $init := list -}}
{{- range (get .Values .role).sidecars -}}
{{- if eq (.restartPolicy | default "") "Always" -}}
{{- $init = append $init . -}}
{{- else -}}
{{- list . | toYaml | nindent 2 -}}
{{- end -}}
{{- end -}}
{{- with $init }}
initContainers: {{- toYaml . | nindent 2 }}
{{- end -}}
{{- end }}

{{- define "sterna.tlsSecret" -}}
{{ get .Values.tls (printf "%sSecret" .role) | default (printf "%s-%s-tls" (include "sterna.name" .) .role) }}
{{- end }}

{{/* The pod settings that both roles share. */}}
{{- define "sterna.pod" -}}
{{- $own := get .Values .role -}}
automountServiceAccountToken: false
# A Service named sterna would define STERNA_PORT, which cutover hooks read as a database port.
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with $own.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with $own.affinity }}
affinity: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with $own.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "sterna.image" -}}
{{- $own := get .Values .role -}}
{{- $repository := required "set image.repository to an image built from deploy/Dockerfile" .Values.image.repository -}}
{{- $digest := $own.imageDigest | default (ternary .Values.image.digest "" (empty $own.imageTag)) -}}
{{- $tag := $own.imageTag | default .Values.image.tag | default .Chart.AppVersion -}}
{{ $repository }}{{ if $digest }}@{{ $digest }}{{ else }}:{{ $tag }}{{ end }}
{{- end }}

{{/* The container settings that both roles share. */}}
{{- define "sterna.container" -}}
{{- $own := get .Values .role -}}
image: {{ include "sterna.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
env:
  - name: POD_NAME
    valueFrom:
      fieldRef: { fieldPath: metadata.name }
  {{- if .Values.tls.enabled }}
  - { name: STERNA_TLS_DIR, value: /etc/sterna/tls }
  {{- end }}
  {{- if and (eq .role "worker") (or (not $own.savedRowsVolume) (hasKey ($own.savedRowsVolume | default dict) "emptyDir")) }}
  - { name: STERNA_SAVED_ROWS_EPHEMERAL, value: "1" }
  {{- end }}
  {{- with $own.env }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
resources: {{- toYaml $own.resources | nindent 2 }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
terminationMessagePolicy: FallbackToLogsOnError
# Both paths answer plain HTTP under TLS too. Only /readyz depends on a quorum, because a restart
# cannot restore one. A coordinator verifies its whole Raft log before it answers.
startupProbe:
  httpGet: { path: /healthz, port: http }
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 300
livenessProbe:
  httpGet: { path: /healthz, port: http }
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: { path: /readyz, port: http }
  periodSeconds: 5
  timeoutSeconds: 5
{{- end }}
