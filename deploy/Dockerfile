# haclusterd with nginx:     docker build -f deploy/Dockerfile -t haclusterd-nginx .
# haclusterd alone:          docker build -f deploy/Dockerfile -t haclusterd --target haclusterd .
# Of a binary that is there: cargo build --release, and --build-arg BINARY=prebuilt
# With a commit or tag in --version: --build-arg BUILD_COMMIT=$(git rev-parse HEAD)
# Without that argument, --version ends with +unknown. Docker before version 23 needs DOCKER_BUILDKIT=1.
ARG BINARY=build

FROM rust:1-slim-bookworm AS build
WORKDIR /source
COPY . .
ARG BUILD_COMMIT
RUN cargo build --release --locked --bin haclusterd && cp target/release/haclusterd /

FROM scratch AS prebuilt
COPY target/release/haclusterd /

FROM ${BINARY} AS binary

FROM debian:12-slim AS haclusterd
# Process 1: it passes signals on, and buries what hooks and checks leave behind.
RUN apt-get update && apt-get install -y --no-install-recommends tini && rm -rf /var/lib/apt/lists/* /var/cache/apt/* \
    && mkdir -m 700 /tokens
COPY --from=binary /haclusterd /usr/sbin/
# Beside the identity, so that one volume has all that a node must keep.
ENV HACLUSTERD_CONFIG=/var/lib/haclusterd/haclusterd.toml
VOLUME /var/lib/haclusterd
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s CMD ["haclusterd", "container", "--healthy"]
ENTRYPOINT ["tini", "--", "haclusterd"]
CMD ["container"]

FROM haclusterd AS nginx
RUN apt-get update && apt-get install -y --no-install-recommends nginx && rm -rf /var/lib/apt/lists/* /var/cache/apt/*
COPY deploy/nginx.conf /etc/nginx/
