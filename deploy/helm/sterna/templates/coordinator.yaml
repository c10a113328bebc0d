{{- $name := include "sterna.name" . }}
{{- $coordinator := merge (dict "role" "coordinator") . }}
{{- $network := .Values.network }}
{{- include "sterna.checkUpgrade" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-coordinator
  labels: {{- include "sterna.labels" $coordinator | nindent 4 }}
spec:
  serviceName: {{ $name }}-coordinator
  replicas: {{ if .Values.stopped }}0{{ else }}{{ .Values.coordinator.replicas }}{{ end }}
  # No coordinator is ready before the others have started.
  podManagementPolicy: Parallel
  # Lets a restarted coordinator catch up before a rolling update stops the next one.
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "sterna.selector" $coordinator | nindent 6 }}
  template:
    metadata:
      # Without the chart version, so that a new chart alone restarts no coordinator.
      labels: {{- include "sterna.podLabels" $coordinator | nindent 8 }}
      annotations: {{- toYaml .Values.coordinator.podAnnotations | nindent 8 }}
    spec:
      {{- include "sterna.pod" $coordinator | nindent 6 }}
      # On SIGTERM, a leader transfers leadership.
      terminationGracePeriodSeconds: 30
      affinity:
        podAntiAffinity:
          {{- if eq .Values.coordinator.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "sterna.selector" $coordinator | nindent 18 }}
          {{- end }}
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
            - weight: 100
              podAffinityTerm:
                topologyKey: {{ . }}
                labelSelector:
                  matchLabels: {{- include "sterna.selector" $coordinator | nindent 20 }}
            {{- end }}
      containers:
        - name: coordinator
          args:
            - coordinator
            - --name=$(POD_NAME)
            # A subdirectory, which only its owner can read, unlike the root of the volume.
            - --data-dir=/var/lib/sterna/data
            - --listen={{ $network.listenHost }}:{{ $network.grpcPort }}
            - --http={{ $network.listenHost }}:{{ $network.httpPort }}
            - --advertise=$(POD_NAME).{{ include "sterna.addressSuffix" . }}
            - --join={{ include "sterna.join" . }}
            # All replicas, so that pods with empty volumes never form a second cluster.
            - --bootstrap-expect={{ .Values.coordinator.replicas }}
            {{- range .Values.coordinator.allowWebhooks }}
            - {{ printf "--allow-webhook=%s" . | quote }}
            {{- end }}
            {{- if not .Values.tls.enabled }}
            - --allow-plaintext
            - --http-host={{ prepend .Values.coordinator.httpHosts (include "sterna.serviceHosts" .) | join "," }}
            {{- end }}
          {{- include "sterna.container" $coordinator | nindent 10 }}
          ports:
            - { name: grpc, containerPort: {{ $network.grpcPort }} }
            - { name: http, containerPort: {{ $network.httpPort }} }
          volumeMounts:
            - { name: data, mountPath: /var/lib/sterna }
            {{- if .Values.tls.enabled }}
            - { name: tls, mountPath: /etc/sterna/tls, readOnly: true }
            {{- end }}
      {{- include "sterna.sidecars" $coordinator | nindent 6 }}
      {{- if or .Values.tls.enabled .Values.coordinator.volumes }}
      volumes:
        {{- if .Values.tls.enabled }}
        - name: tls
          secret:
            secretName: {{ include "sterna.tlsSecret" $coordinator | quote }}
            defaultMode: 0440
        {{- end }}
        {{- with .Values.coordinator.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.coordinator.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.coordinator.storage.size }}
