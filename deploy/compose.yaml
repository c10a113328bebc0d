# A cluster on one machine, to try things out: 3 coordinators, 3 workers and a MariaDB.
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

x-coordinator-environment: &coordinator-environment
  STERNA_LISTEN: 0.0.0.0:7400
  STERNA_HTTP: 0.0.0.0:7461
  STERNA_DATA_DIR: /var/lib/sterna
  STERNA_JOIN: c1:7400,c2:7400,c3:7400
  STERNA_BOOTSTRAP_EXPECT: "3"

services:
  c1:
    <<: *coordinator
    environment: { <<: *coordinator-environment, STERNA_NAME: c1, STERNA_ADVERTISE: "c1:7400" }
    volumes: [c1:/var/lib/sterna]
    ports: ["127.0.0.1:7400:7400", "127.0.0.1:7461:7461"]
  c2:
    <<: *coordinator
    environment: { <<: *coordinator-environment, STERNA_NAME: c2, STERNA_ADVERTISE: "c2:7400" }
    volumes: [c2:/var/lib/sterna]
  c3:
    <<: *coordinator
    environment: { <<: *coordinator-environment, STERNA_NAME: c3, STERNA_ADVERTISE: "c3:7400" }
    volumes: [c3:/var/lib/sterna]

  worker:
    <<: *image
    command: [worker]
    # On SIGTERM the worker drains, for at most --drain-timeout (60 s by default).
    stop_grace_period: 70s
    deploy: { replicas: 3 }
    environment:
      STERNA_JOIN: c1:7400,c2:7400,c3:7400
      STERNA_SLOTS: "4"
      # The password that example.toml refers to with { env = "…" }.
      EXAMPLE_PASSWORD: ${EXAMPLE_PASSWORD:-example}
    depends_on:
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
    environment: { STERNA_ADDR: "c1:7400,c2:7400,c3:7400" }
    volumes: [".:/jobs:ro"]

volumes:
  c1:
  c2:
  c3:
  mariadb:
