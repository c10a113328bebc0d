# A cluster on one machine, to try things out: 3 coordinators, 3 workers and a MariaDB.
# The service `certificates` sets up mutual TLS on the first start.
#   docker compose -f deploy/compose.yaml up --build
#   docker compose -f deploy/compose.yaml run --rm cli operator raft list-peers
#   docker compose -f deploy/compose.yaml run --rm cli apply -f /jobs/example.toml --wait-for Completed
#   docker compose -f deploy/compose.yaml up --scale worker=6 -d
name: sterna

x-image: &image
  image: sterna
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  restart: unless-stopped

x-coordinator: &coordinator
  <<: *image
  command: [coordinator]
  stop_grace_period: 15s
  depends_on: &certificates
    certificates: { condition: service_completed_successfully }

x-coordinator-environment: &coordinator-environment
  STERNA_TLS_DIR: /etc/sterna/tls
  STERNA_LISTEN: 0.0.0.0:7400
  STERNA_HTTP: 0.0.0.0:7461
  STERNA_DATA_DIR: /var/lib/sterna
  STERNA_JOIN: c1:7400,c2:7400,c3:7400
  STERNA_BOOTSTRAP_EXPECT: "3"

services:
  certificates:
    <<: *image
    restart: "no"
    user: root
    environment: { STERNA_TLS_DIR: /pki/ca }
    entrypoint: [sh, -ec]
    command:
      - |
        [ -e /pki/ca/ca.key ] || sterna tls init
        for role in coordinator worker admin; do
          [ -e /pki/$$role/ca.crt ] || sterna tls issue $$role $$role --out /pki/$$role
          chown -R sterna: /pki/$$role
        done
    volumes: [ca:/pki/ca, coordinator-tls:/pki/coordinator, worker-tls:/pki/worker, admin-tls:/pki/admin]

  c1:
    <<: *coordinator
    environment: { <<: *coordinator-environment, STERNA_NAME: c1, STERNA_ADVERTISE: "c1:7400" }
    volumes: [c1:/var/lib/sterna, "coordinator-tls:/etc/sterna/tls:ro"]
    ports: ["127.0.0.1:7400:7400", "127.0.0.1:7461:7461"]
  c2:
    <<: *coordinator
    environment: { <<: *coordinator-environment, STERNA_NAME: c2, STERNA_ADVERTISE: "c2:7400" }
    volumes: [c2:/var/lib/sterna, "coordinator-tls:/etc/sterna/tls:ro"]
  c3:
    <<: *coordinator
    environment: { <<: *coordinator-environment, STERNA_NAME: c3, STERNA_ADVERTISE: "c3:7400" }
    volumes: [c3:/var/lib/sterna, "coordinator-tls:/etc/sterna/tls:ro"]

  worker:
    <<: *image
    command: [worker]
    # On SIGTERM the worker drains, for at most --drain-timeout (60 s by default). It may need
    # another 15 s to release unfinished work.
    stop_grace_period: 90s
    deploy: { replicas: 3 }
    environment:
      STERNA_JOIN: c1:7400,c2:7400,c3:7400
      STERNA_SLOTS: "4"
      STERNA_TLS_DIR: /etc/sterna/tls
      STERNA_POLICY: /etc/sterna/worker.policy
      # The password that example.toml refers to with { env = "…" }.
      EXAMPLE_PASSWORD: ${EXAMPLE_PASSWORD:-example}
    volumes: ["worker-tls:/etc/sterna/tls:ro", "./example.policy:/etc/sterna/worker.policy:ro"]
    depends_on:
      <<: *certificates
      mariadb: { condition: service_healthy }

  mariadb:
    image: mariadb:11.4
    command: [--local-infile=1, --log-bin=bin, --binlog-format=ROW, --server-id=1]
    environment:
      MARIADB_ROOT_PASSWORD: ${EXAMPLE_PASSWORD:-example}
      MARIADB_DATABASE: shop
    volumes: [mariadb:/var/lib/mysql, "./example.sql:/docker-entrypoint-initdb.d/example.sql:ro"]
    healthcheck:
      test: [CMD, healthcheck.sh, --connect, --innodb_initialized]
      interval: 2s
      retries: 60

  cli:
    <<: *image
    restart: "no"
    profiles: [cli]
    environment: { STERNA_ADDR: "c1:7400,c2:7400,c3:7400", STERNA_TLS_DIR: /etc/sterna/tls }
    volumes: [".:/jobs:ro", "admin-tls:/etc/sterna/tls:ro"]
    depends_on: *certificates

volumes:
  ca:
  coordinator-tls:
  worker-tls:
  admin-tls:
  c1:
  c2:
  c3:
  mariadb:
