# Overrides of cluster.yml for docker/smoke.sh: ephemeral host ports to avoid conflicts, and no automatic restarts.
services:
  front-1:
    ports: !override ["127.0.0.1::4318", "127.0.0.1::8081"]
    restart: "no"
  front-2:
    ports: !override ["127.0.0.1::4318", "127.0.0.1::8081"]
    restart: "no"
  # The test starts no object store. With one configured, the cluster would be degraded from its first tiering pass on.
  storage-1: &storage
    environment: { OTELD_OBJECT_STORE_URL: "" }
    restart: "no"
  storage-2: *storage
  storage-3: *storage
