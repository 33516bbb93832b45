# oteld and otelctl on Debian slim, running as an unprivileged user.
#   docker build -f docker/Dockerfile -t oteld .
FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
# The cache mounts keep dependencies between builds; the binaries are copied out because mounts are not layers.
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/target \
    CARGO_TARGET_DIR=/target cargo build --release --locked \
    && mkdir /out && cp /target/release/oteld /target/release/otelctl /out/

FROM debian:bookworm-slim
RUN groupadd --system --gid 65532 oteld \
    && useradd --system --uid 65532 --gid 65532 --home-dir /var/lib/oteld --shell /usr/sbin/nologin oteld \
    && install -d -o oteld -g oteld -m 0750 /var/lib/oteld
COPY --from=build /out/ /usr/local/bin/
# CA certificates for HTTPS connections to object stores.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
USER 65532:65532
WORKDIR /var/lib/oteld
VOLUME /var/lib/oteld
EXPOSE 4317 4318 8081 7070
HEALTHCHECK --interval=5s --timeout=5s --start-period=60s --retries=6 CMD ["oteld", "health"]
ENTRYPOINT ["oteld"]
# By default, run a development cluster in one container. It has no authentication, so it starts only if it is declared open:
#   docker run -e OTELD_LISTEN_OPEN=true -p 127.0.0.1:4317-4318:4317-4318 -p 127.0.0.1:8081:8081 oteld
# To run a single node: run --config FILE
CMD ["dev", "--data-dir", "/var/lib/oteld", "--otlp-grpc", "0.0.0.0:4317", "--otlp-http", "0.0.0.0:4318", "--query", "0.0.0.0:8081"]
