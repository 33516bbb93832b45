# The routes and receivers of cluster-alertmanager.yml. It sends every alert to a webhook on port 5001 of the host.
# For PagerDuty, Opsgenie and others, see https://prometheus.io/docs/alerting/latest/configuration/.
route:
  receiver: webhook
  # The alerts of different tenants never share a notification.
  group_by: [oteld_tenant, alertname]
receivers:
  - name: webhook
    webhook_configs:
      - url: http://host.docker.internal:5001/alerts
