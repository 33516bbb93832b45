# A Prometheus configuration that scrapes the nodes of cluster.yml and evaluates the alert rules.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files: [alerts.yaml]
scrape_configs:
  # Use one job per cluster, with `oteld` in its name.
  - job_name: oteld
    static_configs:
      - targets: ["storage-1:8081", "storage-2:8081", "storage-3:8081", "front-1:8081", "front-2:8081"]
