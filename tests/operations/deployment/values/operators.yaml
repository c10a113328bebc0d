# cert-manager, KEDA and the Prometheus Operator, and every worker setting.
image:
  repository: sterna
  digest: sha256:aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa
tls:
  certManager: { issuerName: sterna, issuerKind: ClusterIssuer }
coordinator:
  imageTag: "1"
  podLabels: { team: data }
  volumes: [{ name: scratch, emptyDir: {} }]
  sidecars: &sidecars
    - name: agent
      image: agent
      securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
    - name: proxy
      image: proxy
      restartPolicy: Always
      securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
worker:
  podLabels: { team: data }
  sidecars: *sidecars
  affinity:
    nodeAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        nodeSelectorTerms: [{ matchExpressions: [{ key: pool, operator: Exists }] }]
  slots: 16
  drainTimeoutSeconds: 3600
  policy: |
    secret file /etc/sterna/secrets/shop.source/password to mysql://app@db1:3306/shop
    directory "/srv/local backups"
  secrets: [shop.source, shop-target]
  serviceAccountName: default
  tmpVolume:
    ephemeral:
      volumeClaimTemplate:
        spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 50Gi } } }
  env: [{ name: MASK_SALT, valueFrom: { secretKeyRef: { name: masks, key: salt } } }]
  volumes: [{ name: backups, persistentVolumeClaim: { claimName: backups } }]
  volumeMounts: [{ name: backups, mountPath: /srv/local backups }]
autoscaling: { mode: keda, prometheusUrl: "http://prometheus.monitoring:9090" }
podMonitor: { enabled: true, labels: { release: prometheus }, tokenSecret: prometheus-token }
