- name: the newest point of a gauge is its value
  source: Prometheus 3.14.0
  metrics:
    - { name: load, kind: gauge, points: [{ ago: 20, value: 1 }, { ago: 10, value: 2.5, attributes: { room: a } }] }
  ask:
    - { promql: 'sum by (room) (load)', is: { '': 1, room=a: 2.5 } }

- name: replicas that only an attribute of the resource tells apart are two
  source: OpenTelemetry metrics data model, "Opentelemetry Protocol data model", identity of streams
  metrics:
    - { name: hits, kind: counter, resource: { k8s.pod.name: p1 }, points: [{ ago: 62, value: 1000 }, { ago: 32, value: 1030 }, { ago: 2, value: 1060 }] }
    - { name: hits, kind: counter, resource: { k8s.pod.name: p2 }, points: [{ ago: 55, value: 5 }, { ago: 30, value: 30 }, { ago: 5, value: 55 }] }
    - { name: queue, kind: gauge, resource: { k8s.pod.name: p1 }, points: [{ ago: 20, value: 1 }] }
    - { name: queue, kind: gauge, resource: { k8s.pod.name: p2 }, points: [{ ago: 10, value: 2 }] }
    - { name: rows, kind: gauge, resource: { room: a }, points: [{ ago: 20, value: 1 }] }
    - { name: rows, kind: gauge, resource: { room: b }, points: [{ ago: 10, value: 2 }] }
  ask:
    - { promql: 'round(sum(rate(hits_total[1m])), 0.1)', is: { '': 2 } }
    - { promql: queue, is: { 'instance=p1,job=s,k8s_pod_name=p1,service_name=s': 1, 'instance=p2,job=s,k8s_pod_name=p2,service_name=s': 2 } }
    - { promql: rows, is: { 'job=s,otel_stream=room=a,service_name=s': 1, 'job=s,otel_stream=room=b,service_name=s': 2 } }
    - { promql: 'rows{otel_stream="room=a"}', is: { 'job=s,otel_stream=room=a,service_name=s': 1 } }

- name: promoted resource attributes are labels
  source: Prometheus' OpenTelemetry guide, "Promoting resource attributes"
  metrics:
    - { name: queue, kind: gauge, resource: { k8s.namespace.name: prod }, points: [{ ago: 10, value: 1 }] }
    - { name: queue, kind: gauge, resource: { k8s.namespace.name: test }, points: [{ ago: 10, value: 2 }] }
  ask:
    - { promql: 'sum(queue{k8s_namespace_name!="test"})', is: { '': 1 } }
    - { promql: 'sum by (k8s_namespace_name) (queue)', is: { k8s_namespace_name=prod: 1, k8s_namespace_name=test: 2 } }
    - { get: /prometheus/api/v1/label/k8s_namespace_name/values, with: { 'match[]': queue }, json: { /data: [prod, test] } }
    - { get: /prometheus/api/v1/status/tsdb, json: { /data/seriesCountByMetricName: [{ name: queue, value: 2 }] } }

- name: equal metrics of two libraries are two
  source: OpenTelemetry metrics data model, identity of streams
  metrics:
    - { name: calls, kind: gauge, scope: { name: http }, points: [{ ago: 10, value: 1 }] }
    - { name: calls, kind: gauge, scope: { name: grpc }, points: [{ ago: 10, value: 2 }] }
  ask:
    - { promql: calls, is: { 'job=s,otel_stream=otel_scope_name=grpc,service_name=s': 2, 'job=s,otel_stream=otel_scope_name=http,service_name=s': 1 } }

- name: a counter that begins in the window began from zero
  source: OpenTelemetry metrics data model, start time of cumulative streams
  metrics:
    - { name: jobs, kind: counter, points: [{ start_ago: 100, ago: 90, value: 7 }, { start_ago: 100, ago: 30, value: 7 }] }
  ask:
    - { promql: 'increase(jobs_total[5m])', is: { 'job=s,service_name=s': 7 } }

- name: single increments count once
  source: the increments themselves
  metrics:
    - { name: one, kind: delta, points: [{ start_ago: 130, ago: 100, value: 1 }] }
    - { name: late, kind: delta, points: [{ start_ago: 40, ago: 10, value: 1 }] }
    - name: burst
      kind: delta
      points: [{ start_ago: 300, ago: 270, value: 50 }, { start_ago: 270, ago: 240, value: 0 }, { start_ago: 240, ago: 210, value: 0 }]
  ask:
    - { promql: 'increase(one_total[5m])', is: { 'job=s,service_name=s': 1 } }
    - { promql: 'increase(one_total[2m])', is: { 'job=s,service_name=s': 1 } }
    - { promql: 'increase(late_total[5m])', is: { 'job=s,service_name=s': 1 } }
    - { promql: 'increase(burst_total[5m])', is: { 'job=s,service_name=s': 50 } }

- name: a join with target_info finds the newest resource
  source: prometheus/docs#2777
  metrics:
    - { name: queue, kind: gauge, resource: { service.instance.id: i, service.version: '1' }, points: [{ ago: 90, value: 1 }] }
    - { name: queue, kind: gauge, resource: { service.instance.id: i, service.version: '2' }, points: [{ ago: 10, value: 2 }] }
  ask:
    - { promql: 'queue * on (job, instance) group_left (service_version) target_info', is: { 'instance=i,job=s,service_instance_id=i,service_name=s,service_version=2': 2 } }
    - { promql: 'target_info{service_version="1"}', is: {} }
    - { promql: 'info(queue, {service_version=~".+"})', is: { 'instance=i,job=s,service_instance_id=i,service_name=s,service_version=2': 2 } }

- name: queries that Prometheus takes are taken
  source: Prometheus 3.14.0
  metrics:
    - { name: anchored, kind: gauge, points: [{ ago: 100, value: 2, attributes: { path: /a-1 } }] }
  ask:
    - { promql: 'anchored offset 0s', is: { 'job=s,path=/a-1,service_name=s': 2 } }
    - { promql: 'anchored{path=~`/\w-\d`} / 1_000', is: { 'job=s,path=/a-1,service_name=s': 0.002 } }
    - { promql: 'first_over_time(anchored[5m])', is: { 'job=s,path=/a-1,service_name=s': 2 } }
    - { promql: anchored, with: { lookback_delta: 1m }, is: {} }
    - { promql: anchored, with: { lookback_delta: 120 }, is: { 'job=s,path=/a-1,service_name=s': 2 } }
    - { promql: 'anchored[0s]', refused: duration must be greater than 0 }
    - { promql: 'anchored{path=~"("}', refused: 'missing closing )' }

- name: names in other scripts stay apart and are found
  source: prometheus/otlptranslator#47; OpenTelemetry metrics data model, identity of streams
  metrics:
    - name: 注文.数
      kind: gauge
      points: [{ ago: 20, value: 1, attributes: { 地域: 東京, http.method: GET } }, { ago: 10, value: 2, attributes: { 地域: 大阪 } }]
    - { name: users, kind: gauge, points: [{ ago: 10, value: 1, attributes: { user.id: a, user_id: b } }] }
  ask:
    - { promql: 'sum by ("地域") ({"注文.数"})', is: { 地域=東京: 1, 地域=大阪: 2 } }
    - { promql: '{"注文.数", "http.method"="GET"}', is: { 'http_method=GET,job=s,service_name=s,地域=東京': 1 } }
    - { promql: users, is: { 'job=s,service_name=s,user_id=a;b': 1 } }
    - { get: /prometheus/api/v1/label/__name__/values, json: { /data: [users, 注文.数] } }
    - { get: /prometheus/api/v1/labels, json: { /data: [__name__, http_method, job, service_name, user_id, 地域] } }
    - { get: /prometheus/api/v1/label/U___5730__57df_/values, json: { /data: [大阪, 東京] } }

- name: native histograms are counted by their text
  source: Prometheus 3.14.0
  metrics:
    - name: h
      kind: exponential
      points:
        - { ago: 10, count: 3, sum: 6, positive: { bucketCounts: [1, 2] }, attributes: { room: a } }
        - { ago: 10, count: 3, sum: 6, positive: { bucketCounts: [1, 2] }, attributes: { room: b } }
  ask:
    - { promql: 'count_values("v", h)', is: { 'v={count:3, sum:6, (1,2]:1, (2,4]:2}': 2 } }

- name: exemplars keep the names of their attributes
  source: Prometheus 3.14.0
  metrics:
    - name: calls
      kind: counter
      points:
        - ago: 10
          value: 3
          exemplars: [{ asDouble: 6.5, filteredAttributes: [{ key: user.id, value: { stringValue: u1 } }] }]
  ask:
    - { get: /prometheus/api/v1/query_exemplars, with: { query: calls_total }, json: { /data/0/exemplars/0/labels: { user.id: u1 } } }

- name: a late point and odd ones cost no others
  source: the points themselves; Prometheus 3.14.0 refuses the whole request
  metrics:
    - { name: late, kind: gauge, points: [{ ago: 10, value: 2 }, { ago: 10820, value: 1 }] }
    - { name: inc, kind: delta, points: [{ start_ago: 40, ago: 10, value: 5 }] }
    - { name: wide, kind: exponential, points: [{ ago: 10, count: 3, scale: -5, positive: { bucketCounts: [3] } }] }
  ask:
    - { promql: 'late + late offset 3h', is: { 'job=s,service_name=s': 3 } }
    - { promql: 'increase(inc_total[5m])', is: { 'job=s,service_name=s': 5 } }
    - { promql: 'histogram_count(wide)', is: { 'job=s,service_name=s': 3 } }

- name: a zero bucket that widens is no restart
  source: OpenTelemetry metrics data model, zero count and zero threshold
  metrics:
    - name: h
      kind: exponential
      points:
        - { ago: 250, count: 100, zeroCount: 50, zeroThreshold: 0.25, positive: { bucketCounts: [50] } }
        - { ago: 190, count: 118, zeroCount: 59, zeroThreshold: 0.25, positive: { bucketCounts: [59] } }
        - { ago: 130, count: 136, zeroCount: 68, zeroThreshold: 0.5, positive: { bucketCounts: [68] } }
        - { ago: 70, count: 154, zeroCount: 77, zeroThreshold: 0.5, positive: { bucketCounts: [77] } }
        - { ago: 10, count: 172, zeroCount: 86, zeroThreshold: 0.5, positive: { bucketCounts: [86] } }
  ask:
    - { promql: 'histogram_count(rate(h[5m]))', is: { 'job=s,service_name=s': 0.3 } }
    - { promql: 'histogram_quantile(0.25, h)', is: { 'job=s,service_name=s': 0.25 } }

- name: a restart that only the start time tells is one for histograms too
  source: OpenTelemetry metrics data model, resets and gaps
  metrics:
    - name: h
      kind: exponential
      points:
        - { start_ago: 400, ago: 100, count: 5, positive: { bucketCounts: [5] } }
        - { start_ago: 60, ago: 40, count: 8, positive: { bucketCounts: [8] } }
  ask:
    - { promql: 'round(histogram_count(increase(h[5m])) - increase(h_count[5m]), 0.001)', is: { 'job=s,service_name=s': 0 } }
