# A secured cluster: three nodes with all roles, TLS, mutual TLS between nodes, tokens and an audit log. See docs/security.md.
#   docker compose -f cluster-secure.yml up --wait
#   docker compose -f cluster-secure.yml exec node-1 otelctl token create --tenant shop --scope write,read
#   docker compose -f cluster-secure.yml cp node-1:/etc/oteld/secrets/ca.crt .
#
#   send OTLP    https://localhost:4317 (gRPC), https://localhost:4318 (HTTP)
#   query        https://localhost:8081
#   admin API    https://localhost:8082
# These are the ports of node-1. Add 10000 for node-2 and 20000 for node-3.
#
# After the commands above, this adds an OpenTelemetry Collector on localhost:5317 (gRPC) and localhost:5318 (HTTP):
#   EXPORT_TOKEN=TOKEN docker compose -f cluster-secure.yml --profile collector up --wait
name: oteld-secure

# The image needs a shell, which the test image of docker/image.sh lacks.
x-image: &image
  image: ${OTELD_IMAGE:-oteld-secure:local}
  build:
    context: .
    dockerfile: docker/Dockerfile

x-node: &node
  <<: *image
  command: ["run", "--config", "/etc/oteld/node.yaml"]
  restart: unless-stopped
  stop_grace_period: 30s
  depends_on:
    certificates: { condition: service_completed_successfully }
  healthcheck:
    test: ["CMD", "oteld", "health"]
    interval: 5s
    timeout: 5s
    start_period: 60s
    retries: 6

x-config: &config ./docker/config/secure.yaml:/etc/oteld/node.yaml:ro

x-otelctl: &otelctl
  OTELCTL_ENDPOINT: 127.0.0.1:8082
  OTELCTL_SECRETS: /etc/oteld/secrets

services:
  # Creates the certificate authority once, and renews the node certificates at every `up`. Only this service mounts ca.key.
  # It runs as root, which owns new volumes, and gives the files to the image's user, because keys and tokens have mode 0600.
  certificates:
    <<: *image
    user: "0:0"
    network_mode: none
    healthcheck: { disable: true }
    working_dir: /secrets
    entrypoint: ["sh", "-ec"]
    command:
      - |
        if [ -e ca.key ]; then action=node; else action=init; fi
        otelctl --secrets . cert $$action node-1 node-2 node-3
        for node in node-1 node-2 node-3; do
          cmp -s admin.token $$node/admin.token || cp admin.token $$node/
          chown -R 65532:65532 $$node
        done
    volumes:
      - authority:/secrets
      - secrets-1:/secrets/node-1
      - secrets-2:/secrets/node-2
      - secrets-3:/secrets/node-3

  node-1:
    <<: *node
    environment:
      <<: *otelctl
      OTELD_NODE_NAME: node-1
      OTELD_NODE_ZONE: a
      OTELD_ADVERTISE: node-1:7070
    volumes: [*config, "secrets-1:/etc/oteld/secrets:ro", "node-1:/var/lib/oteld"]
    ports: ["127.0.0.1:4317:4317", "127.0.0.1:4318:4318", "127.0.0.1:8081:8081", "127.0.0.1:8082:8082"]
  node-2:
    <<: *node
    environment:
      <<: *otelctl
      OTELD_NODE_NAME: node-2
      OTELD_NODE_ZONE: b
      OTELD_ADVERTISE: node-2:7070
    volumes: [*config, "secrets-2:/etc/oteld/secrets:ro", "node-2:/var/lib/oteld"]
    ports: ["127.0.0.1:14317:4317", "127.0.0.1:14318:4318", "127.0.0.1:18081:8081", "127.0.0.1:18082:8082"]
  node-3:
    <<: *node
    environment:
      <<: *otelctl
      OTELD_NODE_NAME: node-3
      OTELD_NODE_ZONE: c
      OTELD_ADVERTISE: node-3:7070
    volumes: [*config, "secrets-3:/etc/oteld/secrets:ro", "node-3:/var/lib/oteld"]
    ports: ["127.0.0.1:24317:4317", "127.0.0.1:24318:4318", "127.0.0.1:28081:8081", "127.0.0.1:28082:8082"]

  collector:
    profiles: [collector]
    image: otel/opentelemetry-collector-contrib:0.165.0
    command: ["--config=/etc/otelcol-contrib/config.yaml", "--feature-gates=stanza.synchronousLogEmitter"]
    # Root owns new volumes, so the image's user could not write the queue.
    user: "0:0"
    restart: unless-stopped
    environment:
      EXPORT_ENDPOINT: https://node-1:4318
      EXPORT_CA_FILE: /etc/otelcol-contrib/ca.crt
      EXPORT_TOKEN: ${EXPORT_TOKEN:-}
      RECEIVE_GRPC: 0.0.0.0:4317
      RECEIVE_HTTP: 0.0.0.0:4318
    volumes:
      - ./docker/collector/collector.yaml:/etc/otelcol-contrib/config.yaml:ro
      - ./ca.crt:/etc/otelcol-contrib/ca.crt:ro
      - ${LOG_DIR:-app-logs}:/var/log/apps:ro
      - collector:/var/lib/otelcol
    ports: ["127.0.0.1:5317:4317", "127.0.0.1:5318:4318"]
    depends_on: [node-1]

volumes:
  authority:
  secrets-1:
  secrets-2:
  secrets-3:
  node-1:
  node-2:
  node-3:
  collector:
  app-logs:
