# Overrides of cluster.yml for docker/smoke.sh: ephemeral host ports to avoid conflicts, and no automatic restarts.
services:
  front-1:
    ports: !override ["127.0.0.1::4318", "127.0.0.1::8081"]
    restart: "no"
  front-2:
    ports: !override ["127.0.0.1::4318", "127.0.0.1::8081"]
    restart: "no"
  storage-1: { restart: "no" }
  storage-2: { restart: "no" }
  storage-3: { restart: "no" }
