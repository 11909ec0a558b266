# The image of Keswick: docker build -f scripts/Dockerfile -t keswick .
#
# Contains the program, the shared libraries that it needs and the usual certificate authorities; no
# shell and no package manager. It runs as user 65532 or any other, needs a configuration in
# /etc/kes/config.yml, and writes only to /var/lib/kes, /var/log/kes and /var/backups/kes.
#
# This file uses no feature of BuildKit, such as cache mounts: without the plugin buildx, Docker uses its legacy builder.
#
# scripts/release.sh makes the image of a release without Docker, with the settings of the last stage.

FROM rust:1.100-slim-trixie AS build
WORKDIR /build
COPY Cargo.toml Cargo.lock ./
COPY .cargo/config.toml .cargo/
COPY proto proto
COPY src src
COPY scripts/packages/image-root.sh /usr/bin/
# Shown by `kes --version` and `/version`.
ARG KES_COMMIT
# The cargo profile: `release` is for production, and `trial` compiles quickly.
ARG KES_PROFILE=release
# Remove the crates and the intermediate files in the same step, or each build would leave them in a cached layer.
RUN cargo build --profile "$KES_PROFILE" --locked --bin kes \
    && mkdir -p /image/etc/ssl/certs \
    && image-root.sh /image \
    && strip -o /image/usr/bin/kes "target/$KES_PROFILE/kes" \
    && rm -rf target /usr/local/cargo/registry
# The libraries and the loader, at the paths where the program looks for them.
RUN ldd /image/usr/bin/kes | grep -o '/[^ ]*' | xargs cp --dereference --parents -t /image \
    && cp /etc/ssl/certs/ca-certificates.crt /image/etc/ssl/certs/

# The service that generates the secrets of docker-compose.yml; it needs a shell. Whenever Docker creates a
# container, it gives each empty volume the owner and mode of its mount point, unless the mount has `nocopy`.
FROM debian:trixie-slim AS init
COPY --from=build /image/usr/bin/kes /usr/bin/kes
COPY scripts/docker-init.sh /usr/bin/docker-init.sh
RUN install -d -o 65532 -g 65532 -m 0700 /secrets/node /secrets/admin /secrets/minio
USER 65532:65532
ENTRYPOINT ["/bin/sh", "/usr/bin/docker-init.sh"]

FROM scratch
LABEL org.opencontainers.image.title="Keswick" \
    org.opencontainers.image.description="A clustered key management server that speaks the KES API" \
    org.opencontainers.image.licenses="Apache-2.0"
COPY --from=build /image /
USER 65532:65532
ENV PATH=/usr/bin
VOLUME /var/lib/kes
# Clients, and other nodes of the cluster.
EXPOSE 7373 7374
# Whether the server answers, on any configuration that leaves `tls.auth` off. Not whether it can serve:
# restarting a node does not bring back the others that it waits for. `--check ready` tells that.
HEALTHCHECK --interval=10s --timeout=5s --start-period=10s \
    CMD ["/kes", "status", "--check", "live", "--insecure"]
ENTRYPOINT ["/kes"]
CMD ["server", "--config", "/etc/kes/config.yml"]
