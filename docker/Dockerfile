# The image of a Quorate node. From the project's root:
#
#   docker build -f docker/Dockerfile -t quorate:0.7.0 .
#
# Needs no BuildKit, and no network: see docker/README.md.
ARG RUST=rust:1.100.1-slim-bookworm
ARG RUNTIME=debian:bookworm-20260824-slim

FROM ${RUST} AS build
WORKDIR /build
# COPY fails if no file matches. The license always exists, the other files may be missing.
COPY LICENSE dis[t] dist/
COPY LICENSE vendo[r] vendor/
COPY docker/build.sh Cargo.toml Cargo.lock ./
COPY patches patches/
COPY benches/Cargo.toml benches/
COPY crates/check/Cargo.toml crates/check/
COPY crates/commands/Cargo.toml crates/commands/
COPY crates/core/Cargo.toml crates/core/
COPY crates/lab/Cargo.toml crates/lab/
COPY crates/lua/Cargo.toml crates/lua/build.rs crates/lua/
COPY crates/shard/Cargo.toml crates/shard/
COPY crates/storage/Cargo.toml crates/storage/
COPY crates/system/Cargo.toml crates/system/
# Docker caches this layer until the dependencies change.
RUN sh build.sh dependencies
COPY crates crates/
COPY src src/
COPY docs/openapi.json docs/
RUN sh build.sh program

FROM ${RUNTIME}
ARG VERSION=0.7.0
ARG REVISION=unknown
LABEL org.opencontainers.image.title="Quorate" \
      org.opencontainers.image.description="A leaderless, always-writable key-value store" \
      org.opencontainers.image.licenses="MIT OR Apache-2.0" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}"
RUN mkdir -p -m 0700 /var/lib/quorate && chown 10001:10001 /var/lib/quorate
COPY --from=build /build/quorate /usr/local/bin/quorate
ENV QUORATE_DATA_DIR=/var/lib/quorate QUORATE_LOG_FORMAT=json
VOLUME /var/lib/quorate
EXPOSE 8080 8081 8082
# A number, so that Kubernetes can check that it is not root.
USER 10001:10001
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=2s --timeout=3s --start-period=60s --retries=3 \
    CMD ["/usr/local/bin/quorate", "health", "--timeout", "2"]
ENTRYPOINT ["/usr/local/bin/quorate"]
CMD ["server"]
