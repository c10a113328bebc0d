# A small image with the sterna binary. Build it from the repository root:
#   docker build -f deploy/Dockerfile -t sterna .
# Mount a TLS directory that user 10001 can read and name it in STERNA_TLS_DIR, as compose.yaml does.
FROM rust:1.95-slim-bookworm AS build
# SQLite and the TLS library need a C compiler, and the license notices need Python.
# protoc is not required.
RUN apt-get update \
    && apt-get install -y --no-install-recommends build-essential python3 \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /project
COPY . .
RUN cargo build --locked --profile dist --bin sterna \
    && install -D target/dist/sterna /out/sterna \
    && scripts/third_party_notices.py > /out/THIRD-PARTY-NOTICES \
    && install -d -m 0750 /out/var

FROM debian:bookworm-slim
# Trusted CA certificates for object stores, HTTP hooks and throttle checks. The shipped cutover
# hooks need psql and socat.
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates postgresql-client socat \
    && rm -rf /var/lib/apt/lists/*
RUN groupadd --gid 10001 sterna \
    && useradd --uid 10001 --gid 10001 --no-create-home --shell /usr/sbin/nologin sterna
COPY --from=build /out/sterna /usr/local/bin/sterna
COPY --from=build /project/LICENSE /out/THIRD-PARTY-NOTICES /usr/share/doc/sterna/
COPY deploy/switch/pgbouncer deploy/switch/haproxy /usr/local/lib/sterna/
COPY --from=build --chown=10001:10001 /out/var /var/lib/sterna
# Numeric, so that Kubernetes can verify runAsNonRoot. The Helm chart uses the same IDs.
USER 10001:10001
WORKDIR /var/lib/sterna
ENV STERNA_SAVED_ROWS_DIR=/var/lib/sterna/saved-rows
# 7400: coordinators, workers and clients. 7461: the dashboard, /metrics, /healthz, /readyz.
EXPOSE 7400 7461
VOLUME /var/lib/sterna
# On SIGTERM, a leader transfers leadership and a worker drains.
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/local/bin/sterna"]
CMD ["help"]
