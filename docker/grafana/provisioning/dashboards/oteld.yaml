# Provisions every dashboard in docker/grafana/dashboards.
apiVersion: 1
providers:
  - name: oteld
    type: file
    options: { path: /var/lib/grafana/dashboards }
