# The rules of check_rules.py. A service's condition holds until the test sends another value, so no alert depends on
# the timing of a sender.
groups:
  - name: conditions
    interval: 2s
    rules:
      - record: services:failing
        expr: sum(last_over_time(failing[1h]))
      - alert: Metric
        expr: max by (service_name) (last_over_time(failing{service_name!="slow"}[1h])) == 1
        annotations: &annotations
          summary: "{{ $labels.service_name }} fails in the {{ $externalLabels.region }}"
          原因: disk
          方法: replace
      - alert: Log
        expr: last_over_time({service_name=~".+", service_name!="slow"} | logfmt | unwrap failing [1h]) by (service_name) == 1
        annotations: *annotations
      - alert: Metric
        expr: max by (service_name) (last_over_time(failing{service_name="slow"}[1h])) == 1
        for: 30s
        annotations: *annotations
      - alert: Log
        expr: last_over_time({service_name="slow"} | logfmt | unwrap failing [1h]) by (service_name) == 1
        for: 30s
        annotations: *annotations
