# Data sources for the Prometheus, Loki, Tempo and Jaeger APIs of front-1.
apiVersion: 1
datasources:
  - name: Metrics
    uid: oteld-prometheus
    type: prometheus
    access: proxy
    url: http://front-1:8081/prometheus
    isDefault: true
    jsonData: { httpMethod: POST, timeInterval: 10s }
  - name: Logs
    uid: oteld-loki
    type: loki
    access: proxy
    url: http://front-1:8081
    jsonData:
      derivedFields:
        - { name: trace, matcherType: label, matcherRegex: trace_id, datasourceUid: oteld-tempo, url: "$${__value.raw}" }
  - name: Traces (Tempo)
    uid: oteld-tempo
    type: tempo
    access: proxy
    url: http://front-1:8081/tempo
    jsonData:
      serviceMap: { datasourceUid: oteld-prometheus }
      nodeGraph: { enabled: true }
      tracesToLogsV2: { datasourceUid: oteld-loki, filterByTraceID: true }
  - name: Traces (Jaeger)
    uid: oteld-jaeger
    type: jaeger
    access: proxy
    url: http://front-1:8081/jaeger
