# One static-enough binary in a small image. Build from the project's root:
#   docker build -f deploy/Dockerfile -t sterna .
FROM rust:1.95-slim-bookworm AS build
# A C compiler for SQLite and the TLS library; protobuf is compiled in Rust, no protoc.
RUN apt-get update \
    && apt-get install -y --no-install-recommends build-essential \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /project
COPY . .
RUN cargo build --locked --profile dist --bin sterna \
    && install -D target/dist/sterna /out/sterna \
    && install -d -m 0750 /out/var

FROM debian:bookworm-slim
# Whose certificates are trusted for buckets, hooks and addresses that jobs name.
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates \
    && rm -rf /var/lib/apt/lists/*
RUN groupadd --gid 10001 sterna \
    && useradd --uid 10001 --gid 10001 --no-create-home --shell /usr/sbin/nologin sterna
COPY --from=build /out/sterna /usr/local/bin/sterna
COPY --from=build --chown=10001:10001 /out/var /var/lib/sterna
USER 10001:10001
WORKDIR /var/lib/sterna
# 7400: coordinators, workers and clients. 7461: /metrics, /healthz, /readyz.
EXPOSE 7400 7461
VOLUME /var/lib/sterna
# SIGTERM: a leader hands over, a worker drains.
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/local/bin/sterna"]
CMD ["help"]
