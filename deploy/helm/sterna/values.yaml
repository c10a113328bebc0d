# See docs/operations/kubernetes.md.

# Stops all coordinators and workers, and keeps their volumes. Processes of different versions refuse
# each other, so an upgrade first sets this and then clears it.
stopped: false

image:
  # Required. No image is published: build deploy/Dockerfile and push it to your registry.
  repository: ""
  # Default: the chart's appVersion.
  tag: ""
  # Pins the image, as in sha256:0123…. The tag is then ignored.
  digest: ""
  pullPolicy: IfNotPresent
  # Names of Secrets with registry credentials.
  pullSecrets: []

tls:
  # false implies --allow-plaintext: every pod that reaches a coordinator controls the cluster.
  enabled: true
  # Secrets with ca.crt and either ROLE.crt and ROLE.key, or tls.crt and tls.key.
  # Default: NAME-coordinator-tls and NAME-worker-tls.
  coordinatorSecret: ""
  workerSecret: ""
  certManager:
    # Set a name to let cert-manager write both Secrets. The issuer must provide ca.crt.
    issuerName: ""
    issuerKind: Issuer

coordinator:
  # After installation, a change also needs `sterna operator raft add-peer` or `remove-peer`.
  replicas: 3
  # Either overrides image.tag and image.digest. All images must have the same version of Sterna.
  imageTag: ""
  imageDigest: ""
  # `required` needs one node per coordinator. `preferred` lets coordinators share a node.
  antiAffinity: required
  # Kubernetes does not allow changing these after installation.
  storage:
    size: 2Gi
    # Default: the cluster's default storage class.
    className: ""
  # URL prefixes that the [notify] section of a job may call. With TLS, all others are refused.
  allowWebhooks: []
  # Without TLS: host names of the dashboard, in addition to those of the Service.
  httpHosts: []
  resources:
    requests: { cpu: 250m, memory: 256Mi }
  env: []
  # Further containers, as for workers, and their volumes.
  sidecars: []
  volumes: []
  podLabels: {}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []

worker:
  # Ignored with autoscaling.
  replicas: 2
  slots: 4
  # After SIGTERM, work that runs longer than this is rolled back and reassigned.
  drainTimeoutSeconds: 60
  # What jobs may use: see docs/operations/security.md. An empty policy allows nothing.
  policy: ""
  # Names of Secrets. Each key becomes the file /etc/sterna/secrets/SECRET/KEY.
  secrets: []
  # The volume at /tmp, where verification and incremental backups write temporary files.
  # Default: an emptyDir.
  tmpVolume: {}
  # The volume for the rows that a resync deletes or overwrites. Default: an emptyDir, which is lost
  # with its pod. Use a ReadWriteMany claim to keep the rows.
  savedRowsVolume: {}
  resources:
    requests: { cpu: "1", memory: 256Mi }
    limits: { memory: 1Gi }
  # An existing ServiceAccount, for example one with access to a bucket.
  serviceAccountName: ""
  env: []
  volumes: []
  volumeMounts: []
  # Further containers, such as a database proxy. One with `restartPolicy: Always` (Kubernetes 1.29)
  # starts before the worker and keeps running while the worker drains.
  sidecars: []
  affinity: {}
  podLabels: {}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []

# Scales the workers to sterna_workers_desired, which Prometheus must scrape from the coordinators.
autoscaling:
  # none; keda, which queries Prometheus; or hpa, which needs an external metrics adapter.
  mode: none
  minReplicas: 1
  maxReplicas: 8
  # For keda: the URL of Prometheus.
  prometheusUrl: ""

# A PodMonitor for the Prometheus Operator.
podMonitor:
  enabled: false
  # Labels by which Prometheus selects the PodMonitor.
  labels: {}
  # With TLS: a Secret whose key `token` holds a token with the role `read`.
  tokenSecret: ""

network:
  # Use "[::]" if pods have IPv6 addresses.
  listenHost: 0.0.0.0
  # Raft stores each coordinator's address, so keep these two after installation.
  clusterDomain: cluster.local
  grpcPort: 7400
  httpPort: 7461

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  # The default would make the Raft files group-writable at every start.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
