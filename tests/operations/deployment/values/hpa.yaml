# Five coordinators on IPv6, existing Secrets and an external metrics adapter.
image: { repository: sterna, tag: "2", pullPolicy: Always, pullSecrets: [registry] }
tls: { coordinatorSecret: first, workerSecret: second }
coordinator:
  replicas: 5
  imageTag: "1"
  storage: { size: 10Gi, className: fast }
  allowWebhooks: ["https://hooks.example.com/a?b=c: #d"]
  env: [{ name: STERNA_LOG_FORMAT, value: json }]
  podAnnotations: { example.com/team: data }
  nodeSelector: { pool: small }
  tolerations: [{ key: dedicated, operator: Exists }]
autoscaling: { mode: hpa, minReplicas: 2, maxReplicas: 20 }
network: { listenHost: "[::]", clusterDomain: cluster.example.com }
