{{- $name := include "sterna.name" . }}
{{- $worker := merge (dict "role" "worker") . }}
{{- $scaling := .Values.autoscaling }}
{{- if gt (int $scaling.minReplicas) (int $scaling.maxReplicas) }}
{{- fail "autoscaling.minReplicas exceeds autoscaling.maxReplicas" }}
{{- end }}
{{- if .Values.stopped }}
{{- /* An autoscaler could start the workers again. */}}
{{- else if eq $scaling.mode "hpa" }}
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ $name }}-worker
  labels: {{- include "sterna.labels" $worker | nindent 4 }}
spec:
  scaleTargetRef: { apiVersion: apps/v1, kind: Deployment, name: {{ $name }}-worker }
  minReplicas: {{ $scaling.minReplicas }}
  maxReplicas: {{ $scaling.maxReplicas }}
  metrics:
    - type: External
      external:
        metric:
          name: sterna_workers_desired
          selector:
            matchLabels: { sterna_cluster: {{ $name }} }
        # An average of 1 per pod makes the number of pods equal to the metric.
        target: { type: AverageValue, averageValue: "1" }
  behavior:
    # The metric dips between the phases of a job. Stay below the 15 minutes after which a job
    # tries more workers again, or the workers of an unsuccessful trial are never removed.
    scaleDown: { stabilizationWindowSeconds: 300 }
{{- else if eq $scaling.mode "keda" }}
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: {{ $name }}-worker
  labels: {{- include "sterna.labels" $worker | nindent 4 }}
spec:
  scaleTargetRef: { name: {{ $name }}-worker }
  minReplicaCount: {{ $scaling.minReplicas }}
  maxReplicaCount: {{ $scaling.maxReplicas }}
  triggers:
    - type: prometheus
      metricType: AverageValue
      metadata:
        serverAddress: {{ required "autoscaling.mode=keda needs autoscaling.prometheusUrl" $scaling.prometheusUrl | quote }}
        # Only the leader exports the metric. The range covers a change of leader, and the
        # autoscaler's default stabilization of five minutes covers the dips between phases.
        query: max(max_over_time(sterna_workers_desired{namespace="{{ .Release.Namespace }}",sterna_cluster="{{ $name }}"}[1m]))
        threshold: "1"
        # Keep the current workers while the metric is missing.
        ignoreNullValues: "false"
{{- end }}
