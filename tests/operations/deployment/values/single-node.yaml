# The smallest cluster, without TLS.
image: { repository: sterna }
tls: { enabled: false }
coordinator: { replicas: 1, antiAffinity: preferred, httpHosts: [sterna.example.com] }
worker: { replicas: 1 }
podMonitor: { enabled: true }
