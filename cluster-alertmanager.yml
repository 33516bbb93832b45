# Adds Alertmanager to cluster.yml, for routing trees and paging services. Simple notifications do not need it.
#   docker compose -f cluster.yml -f cluster-alertmanager.yml up
#
#   Alertmanager   http://localhost:9093
#   receivers      docker/alertmanager/alertmanager.yaml; restart the service after a change
x-front: &front
  environment:
    OTELD_RULES_ALERTMANAGERS: http://alertmanager:9093
    # The links in notifications open the console of front-1.
    OTELD_RULES_EXTERNAL_URL: ${EXTERNAL_URL:-http://localhost:8081}

services:
  front-1: *front
  front-2: *front

  alertmanager:
    image: quay.io/prometheus/alertmanager:v0.35.1
    command:
      - --config.file=/etc/alertmanager/alertmanager.yaml
      - --storage.path=/alertmanager
      - --web.external-url=http://localhost:9093
      # A single instance needs no gossip.
      - --cluster.listen-address=
    restart: unless-stopped
    extra_hosts: ["host.docker.internal:host-gateway"]
    volumes: ["./docker/alertmanager:/etc/alertmanager:ro", "alertmanager:/alertmanager"]
    ports: ["127.0.0.1:9093:9093"]

volumes:
  alertmanager:
