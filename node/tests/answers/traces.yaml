- name: spans are found by attribute
  source: Tempo 3.0.3
  spans:
    - { trace: 'a1', id: '1', name: get, ago: 60, attributes: { n: 1 } }
    - { trace: 'b1', id: '1', name: get, ago: 60, attributes: { n: 2 } }
  ask:
    - { traceql: '{ span.n = 2 }', traces: [b1] }
    - { get: /jaeger/api/services, json: { /data: [s] } }

- name: a time range has the spans that were already running when it began
  source: Tempo 3.0.3
  spans:
    - { trace: 'a1', id: '1', name: slow, ago: 118, seconds: 100 }
    - { trace: 'b1', id: '1', name: over before, ago: 118, seconds: 20 }
    - { trace: 'c1', id: '1', name: later, ago: 40 }
    - { trace: 'd1', id: '1', name: of hours, ago: 8000, seconds: 7990 }
    - { trace: 'd1', id: '2', parent: '1', name: a part of it, ago: 7000, seconds: 1 }
  ask:
    - { traceql: '{}', range: [80, 65, 1], traces: [a1, d1] }
    - { traceql: '{ name = "slow" }', range: [80, 65, 1], traces: [a1] }
    - { traceql: '{ name = "a part of it" } && { name = "of hours" }', range: [80, 65, 1], traces: [d1] }

- name: "! of an attribute asks for false, not for a missing one"
  source: Tempo 3.0.3
  spans:
    - { trace: 'a1', id: '1', name: x, ago: 60, attributes: { hit: true } }
    - { trace: 'b1', id: '1', name: x, ago: 60, attributes: { hit: false } }
    - { trace: 'c1', id: '1', name: x, ago: 60 }
  ask:
    - { traceql: '{ span.hit }', traces: [a1] }
    - { traceql: '{ !span.hit }', traces: [b1] }
    - { traceql: '{ !(span.hit) && name = "x" }', traces: [b1] }
    - { traceql: '{ !!span.hit }', traces: [a1] }
    - { traceql: '{ !(span.hit = true) }', traces: [b1, c1] }

- name: conditions on events are about one event
  source: Tempo 3.0.3
  spans:
    - trace: 'a1'
      id: '1'
      name: two events share the conditions
      ago: 60
      events: [{ ago: 60, name: log, attributes: { retry: 0 } }, { ago: 60, name: retry, attributes: { retry: 2 } }]
    - trace: 'b1'
      id: '1'
      name: one has both
      ago: 60
      events: [{ ago: 60, name: other }, { ago: 60, name: log, attributes: { retry: 1 } }]
  ask:
    - { traceql: '{ event.retry > 0 && event:name = "log" }', traces: [b1] }
    - { traceql: '{ event.retry > 0 } && { event:name = "log" }', traces: [a1, b1] }
    - { traceql: '{ event:name = "log" && event:name = "retry" }', traces: [] }
    - { traceql: '{ event:name = "other" || event.retry = 2 }', traces: [a1, b1] }

- name: client and server of a call that share a span id are both kept
  source: Zipkin's model; Tempo 3.0.3 tells spans apart by id and kind
  spans:
    - { trace: 'a1', id: '1', name: page, kind: 2, ago: 60, seconds: 5, resource: { service.name: web } }
    - { trace: 'a1', id: '2', parent: '1', name: GET /cart, kind: 3, ago: 59, seconds: 3, resource: { service.name: web } }
    - { trace: 'a1', id: '2', parent: '1', name: GET /cart, kind: 2, ago: 58, seconds: 1, resource: { service.name: cart } }
    - { trace: 'a1', id: '3', parent: '2', name: SELECT, kind: 3, ago: 58, seconds: 0.5, resource: { service.name: cart } }
  ask:
    - get: /tempo/api/search
      with: { q: '{ name = "GET /cart" }' }
      json: { /traces/0/spanSet/matched: 2 }
    - get: /jaeger/api/traces/a1
      json:
        /data/0/spans/1/spanID: '0000000000000002'
        /data/0/spans/2/spanID: '0000000000000004'
        /data/0/spans/2/references/0/spanID: '0000000000000002'
        /data/0/spans/3/references/0/spanID: '0000000000000004'
    - get: /jaeger/api/dependencies
      json: { /data: [{ parent: web, child: cart, callCount: 1 }] }
    - { traceql: '{ resource.service.name = "web" && kind = client } > { resource.service.name = "cart" }', traces: [a1] }

- name: a span that is sent again with its end counts once
  source: OTLP, which wants span ids to be unique in a trace
  spans:
    - { trace: 'a1', id: '1', name: work, kind: 2, ago: 60, seconds: 0 }
    - { trace: 'a1', id: '1', name: work, kind: 2, ago: 60, seconds: 5 }
  ask:
    - get: /tempo/api/search
      with: { q: '{}' }
      json: { /traces/0/spanSet/matched: 1, /traces/0/durationMs: 5000 }

- name: a trace id is written with all its zeros, and found without them
  source: W3C Trace Context
  spans:
    - { trace: '0abc', id: '1', name: pay, ago: 60, links: [{ trace: '07', id: '7' }] }
  ask:
    - { get: /tempo/api/search, with: { q: '{}' }, json: { /traces/0/traceID: '00000000000000000000000000000abc' } }
    - { get: /jaeger/api/traces/abc, json: { /data/0/traceID: '00000000000000000000000000000abc', /data/0/spans/0/references/0/traceID: '00000000000000000000000000000007' } }
    - { get: /jaeger/api/traces/00000000000000000000000000000ABC, json: { /data/0/spans/0/operationName: pay } }
    - { get: /tempo/api/v2/traces/abc, json: { /trace/resourceSpans/0/scopeSpans/0/spans/0/name: pay } }
    - { traceql: '{ trace:id = "abc" }', traces: [abc] }
    - { traceql: '{ trace:id = "00000000000000000000000000000abc" && span:id = "1" }', traces: [abc] }

- name: names and values are those of the query that is being typed
  source: Tempo's HTTP API, filtered tag values
  spans:
    - { trace: 'a1', id: '1', name: x, ago: 60, resource: { service.name: cart }, attributes: { http.route: /cart, items: 3 } }
    - { trace: 'b1', id: '1', name: x, ago: 60, resource: { service.name: user }, attributes: { http.route: /user, login: anna } }
  ask:
    - get: /tempo/api/v2/search/tag/span.http.route/values
      with: { q: '{ resource.service.name = "cart" }' }
      json: { /tagValues: [{ type: string, value: /cart }] }
    - get: /tempo/api/v2/search/tag/span.http.route/values
      with: { q: '{ resource.service.name = "cart" && span.http.route = }' }
      json: { /tagValues: [{ type: string, value: /cart }] }
    - get: /tempo/api/v2/search/tag/span.http.route/values
      with: { q: '{resource.service.name="cart" && span.http.route="/c' }
      json: { /tagValues: [{ type: string, value: /cart }] }
    - get: /tempo/api/v2/search/tag/span.http.route/values
      with: { q: '{ span.http.route =~  && resource.service.name = "user" }' }
      json: { /tagValues: [{ type: string, value: /user }] }
    - get: /tempo/api/v2/search/tag/span.http.route/values
      with: { q: '{ resource.service.name = "cart" || span.http.route = }' }
      json: { /tagValues: [{ type: string, value: /cart }, { type: string, value: /user }] }
    - get: /tempo/api/v2/search/tags
      with: { q: '{ resource.service.name = "cart" && span.', scope: span }
      json: { /scopes: [{ name: span, tags: [http.route, items] }] }

- name: structural operators find spans by their place in the tree
  source: Tempo 3.0.3
  spans:
    - { trace: 'a1', id: '1', name: root, ago: 60, seconds: 9 }
    - { trace: 'a1', id: '2', parent: '1', name: mid, ago: 59, seconds: 5 }
    - { trace: 'a1', id: '3', parent: '2', name: leaf, ago: 58, seconds: 1 }
    - { trace: 'a1', id: '4', parent: '2', name: twin, ago: 57, seconds: 1 }
    - { trace: 'b1', id: '1', name: leaf, ago: 60 }
  ask:
    - { traceql: '{ name = "root" } >> { name = "leaf" }', traces: [a1] }
    - { traceql: '{ name = "root" } > { name = "leaf" }', traces: [] }
    - { traceql: '{ name = "mid" } > { name = "leaf" }', traces: [a1] }
    - { traceql: '{ name = "leaf" } << { name = "root" }', traces: [a1] }
    - { traceql: '{ name = "leaf" } < { name = "root" }', traces: [] }
    - { traceql: '{ name = "leaf" } ~ { name = "twin" }', traces: [a1] }
    - { traceql: '{ name = "leaf" } ~ { name = "leaf" }', traces: [] }
    - { traceql: '{ name = "root" } !>> { name = "leaf" }', traces: [b1] }
    - { traceql: '{ name = "root" } > { name = "mid" } > { name = "twin" }', traces: [a1] }
    - get: /tempo/api/search
      with: { q: '{ name = "root" } &>> { name = "leaf" || name = "twin" }' }
      json: { /traces/0/spanSet/matched: 3 }
    - get: /tempo/api/search
      with: { q: '{ } !< { }', spss: 5 }
      json: { /traces/0/spanSet/matched: 2, /traces/0/spanSet/spans/0/name: leaf }
    - { traceql: '{ nestedSetParent < 0 && name = "leaf" }', traces: [b1] }
    - { traceql: '{ span:childCount = 2 }', traces: [a1] }

- name: stages of a pipeline look at all spans that a filter selects of a trace
  source: Tempo 3.0.3
  spans:
    - { trace: 'a1', id: '1', name: x, ago: 60, seconds: 4, attributes: { n: 1 }, resource: { service.name: web } }
    - { trace: 'a1', id: '2', parent: '1', name: x, ago: 59, seconds: 1, attributes: { n: 2 }, resource: { service.name: db } }
    - { trace: 'a1', id: '3', parent: '1', name: x, ago: 58, seconds: 1, attributes: { n: 6, url: /a }, resource: { service.name: db } }
    - { trace: 'b1', id: '1', name: x, ago: 60, seconds: 1, attributes: { n: 4 }, resource: { service.name: web } }
  ask:
    - { traceql: '{ name = "x" } | count() > 2', traces: [a1] }
    - { traceql: '{ name = "x" } | count() = 1', traces: [b1] }
    - { traceql: '{} | avg(duration) > 1500ms', traces: [a1] }
    - { traceql: '{} | avg(span.n) = 3', traces: [a1] }
    - { traceql: '{} | sum(span.n) > 5 && {}', refused: parse error }
    - { traceql: '{} | min(span.n) >= 2', traces: [b1] }
    - { traceql: '{} | max(span.n) - min(span.n) > 4', traces: [a1] }
    - { traceql: '{} | max(span.missing) > 0', traces: [] }
    - { traceql: '{} | by(resource.service.name) | count() > 1', traces: [a1] }
    - { traceql: '{} | by(resource.service.name) | coalesce() | count() = 3', traces: [a1] }
    - { traceql: '({} | count() > 2) || { span.n = 4 }', traces: [a1, b1] }
    - { traceql: '{} | { span.n > 1 } | count() = 2', traces: [a1] }
    - get: /tempo/api/search
      with: { q: '{ span.n < 4 || span.n = 6 } | by(resource.service.name) | count() > 0' }
      json:
        /traces/0/spanSets/0/attributes/0: { key: by(resource.service.name), value: { stringValue: web } }
        /traces/0/spanSets/1/attributes/0/value/stringValue: db
        /traces/0/spanSets/1/attributes/1: { key: count(), value: { intValue: '2' } }
        /traces/0/spanSets/1/matched: 2
    - get: /tempo/api/search
      with: { q: '{ span.n = 6 } | select(span.url, resource.service.name)' }
      json:
        /traces/0/spanSet/spans/0/attributes:
          - { key: service.name, value: { stringValue: db } }
          - { key: n, value: { intValue: '6' } }
          - { key: url, value: { stringValue: /a } }

- name: conditions compute, and compare fields with each other
  source: Tempo 3.0.3
  spans:
    - { trace: 'a1', id: '1', name: x, ago: 60, seconds: 2, attributes: { sent: 10, received: 4, peer: s } }
    - { trace: 'b1', id: '1', name: x, ago: 60, seconds: 1, attributes: { sent: 10, received: 6, peer: t } }
  ask:
    - { traceql: '{ span.sent > span.received * 2 }', traces: [a1] }
    - { traceql: '{ span.sent - span.received = 4 }', traces: [b1] }
    - { traceql: '{ span.peer = resource.service.name }', traces: [a1] }
    - { traceql: '{ duration > 3 * 500ms }', traces: [a1] }
    - { traceql: '{ span.missing = span.received }', traces: [] }

- name: spans are counted and measured over time
  source: Tempo's documentation of TraceQL metrics
  spans:
    - { trace: 'a1', id: '1', name: x, ago: 60, seconds: 4, resource: { service.name: web } }
    - { trace: 'a1', id: '2', parent: '1', name: x, ago: 59, seconds: 1, resource: { service.name: db } }
    - { trace: 'b1', id: '1', name: y, ago: 50, seconds: 3, resource: { service.name: db } }
  ask:
    - get: /tempo/api/metrics/query
      with: { q: '{} | count_over_time() by (resource.service.name)', since: 10m }
      json:
        /series/0/labels: [{ key: resource.service.name, value: { stringValue: db } }]
        /series/0/value: 2
        /series/1/value: 1
    - get: /tempo/api/metrics/query
      with: { q: '{ } | rate()', since: 5m }
      json: { /series/0/labels: [{ key: __name__, value: { stringValue: rate } }], /series/0/value: 0.01 }
    - get: /tempo/api/metrics/query
      with: { q: '{ nestedSetParent < 0 } | avg_over_time(duration)' }
      json: { /series/0/value: 3.5 }
    - get: /tempo/api/metrics/query
      with: { q: '{} | quantile_over_time(duration, 1) by (name) | topk(1)' }
      json: { /series: [{ labels: [{ key: name, value: { stringValue: x } }, { key: p, value: { doubleValue: 1.0 } }], value: 4.0 }] }
    - get: /tempo/api/metrics/query
      with: { q: '{ name = "x" } >> { resource.service.name = "db" } | count_over_time()' }
      json: { /series/0/value: 1 }
    - get: /tempo/api/metrics/query_range
      range: [300, 0, 600]
      with: { q: '{} | count_over_time() > 0' }
      json: { /series/0/labels/0/value/stringValue: count_over_time }

- name: a search by TraceQL keeps to limit and duration
  source: Tempo's HTTP API; Tempo 3.0.3 itself ignores minDuration beside q
  spans:
    - { trace: 'a1', id: '1', name: x, ago: 60, seconds: 5 }
    - { trace: 'b1', id: '1', name: x, ago: 50, seconds: 1 }
    - { trace: 'c1', id: '1', name: x, ago: 40, seconds: 1 }
  ask:
    - { traceql: '{}', with: { minDuration: 2s }, traces: [a1] }
    - { traceql: '{}', with: { limit: 1 }, traces: [c1] }

- name: nil is a missing attribute, whatever type others have
  source: TraceQL's documentation, nil
  spans:
    - { trace: 'a1', id: '1', name: x, ago: 60, attributes: { code: '200' } }
    - { trace: 'b1', id: '1', name: x, ago: 60, attributes: { code: 2.5 } }
    - { trace: 'c1', id: '1', name: x, ago: 60 }
    - { trace: 'd1', id: '1', name: x, ago: 60, attributes: { code: { a: 1 } } }
  ask:
    - { traceql: '{ span.code = nil }', traces: [c1] }

- name: a trace without its root is summarized, and shared span ids are made distinct
  source: jaeger-idl, api_v3
  spans:
    - { trace: 'a1', id: '2', parent: '1', name: call, kind: 3, ago: 60 }
    - { trace: 'a1', id: '3', parent: '2', name: work, ago: 59 }
    - { trace: 'b1', id: '5', name: shared, kind: 3, ago: 60 }
    - { trace: 'b1', id: '5', name: shared, kind: 2, ago: 59 }
  ask:
    - get: /jaeger/api/v3/trace-summaries
      with: { query.operationName: work, query.startTimeMin: '2020-01-01T00:00:00Z', query.startTimeMax: '2200-01-01T00:00:00Z' }
      json: { /summaries/0/spanCount: 2, /summaries/0/orphanSpanCount: 1 }
    - get: /jaeger/api/v3/traces/b1
      json: { /result/resourceSpans/0/scopeSpans/0/spans/1/spanId: '0000000000000006' }
    - get: /jaeger/api/v3/traces/b1
      with: { rawTraces: 'true' }
      json: { /result/resourceSpans/0/scopeSpans/0/spans/1/spanId: '0000000000000005' }

- name: integer division truncates, and a power binds tighter than a sign
  source: Tempo 3.0.3, which rejects the last query
  spans:
    - { trace: 'a1', id: '1', name: x, ago: 60, attributes: { n: 5 } }
    - { trace: 'a1', id: '2', parent: '1', name: x, ago: 59, attributes: { n: 8 } }
    - { trace: 'b1', id: '1', name: x, ago: 60, attributes: { n: -4 } }
  ask:
    - { traceql: '{ span.n / 2 = 2 }', traces: [a1] }
    - { traceql: '{ span.n / 2 = 2.5 }', traces: [] }
    - { traceql: '{ span.n = -2 ^ 2 }', traces: [b1] }
    - { traceql: '{ span.n > 0 } | avg(span.n) = 6.5', traces: [a1] }
    - { traceql: '{} | max(span.n) / -2 * 2 = -8', traces: [a1] }

- name: a missing root has empty names, and an orphan is not a root
  source: Tempo 3.0.3
  spans:
    - { trace: 'a1', id: '1', name: health, ago: 60 }
    - { trace: 'b1', id: '2', parent: '1', name: orphan, ago: 60 }
  ask:
    - { traceql: '{ rootName != "health" }', traces: [b1] }
    - { traceql: '{ rootServiceName = "" }', traces: [b1] }
    - { traceql: '{ span:parentID != "0000000000000001" }', traces: [a1] }
    - { traceql: '{ nestedSetParent = 0 }', traces: [b1] }
    - get: /tempo/api/search
      with: { q: '{ nestedSetParent < 0 }' }
      json: { /traces/0/spanSet/spans/0/attributes: [{ key: nestedSetParent, value: { intValue: '-1' } }] }

- name: results have the values of the event that matched
  source: docs/queries.md; Tempo 3.0.3 agrees for metrics labels and tag values, but not for pipelines and aggregates
  spans:
    - trace: 'a1'
      id: '1'
      name: x
      ago: 60
      events: [{ ago: 60, name: log, attributes: { n: 7 } }, { ago: 60, name: retry, attributes: { n: 2 } }]
  ask:
    - get: /tempo/api/search
      with: { q: '{ event:name = "retry" } | by(event:name)' }
      json:
        /traces/0/spanSet/attributes/0/value/stringValue: retry
        /traces/0/spanSet/spans/0/attributes/0/value/stringValue: retry
    - { traceql: '{ event:name = "retry" } | sum(event.n) = 2', traces: [a1] }
    - get: /tempo/api/metrics/query
      with: { q: '{ event:name = "retry" } | max_over_time(event.n) by (event:name)' }
      json: { /series/0/labels/0/value/stringValue: retry, /series/0/value: 2 }
    - get: /tempo/api/v2/search/tag/event:name/values
      with: { q: '{ event.n = 2 }' }
      json: { /tagValues: [{ type: string, value: retry }] }

- name: spans are grouped by conditions, expressions and whole arrays
  source: Tempo 3.0.3
  spans:
    - { trace: 'a1', id: '1', name: x, ago: 60, attributes: { n: 5, tags: [x, y] } }
    - { trace: 'a1', id: '2', parent: '1', name: x, ago: 59, attributes: { n: 1, tags: [x, z] } }
    - { trace: 'a1', id: '3', parent: '1', name: x, ago: 58 }
  ask:
    - get: /tempo/api/search
      with: { q: '{} | by(span.n > 2)' }
      json:
        /traces/0/spanSets/1/attributes: [{ key: by(span.n > 2), value: { boolValue: false } }]
        /traces/0/spanSets/1/matched: 2
    - get: /tempo/api/search
      with: { q: '{} | by((span.n + 1) * 2)' }
      json: { /traces/0/spanSet/attributes/0/key: by((span.n + 1) * 2) }
    - { traceql: '{} | by(span.tags) | count() > 1', traces: [] }
    - { traceql: '{ (span.n > 2) = true } | count() = 1', traces: [a1] }

- name: a resource attribute does not hide the span attribute with its key
  source: Tempo 3.0.3
  spans:
    - { trace: 'a1', id: '1', name: x, ago: 60, attributes: { zone: b }, resource: { zone: a } }
  ask:
    - get: /tempo/api/search
      with: { q: '{ span.zone != resource.zone }' }
      json:
        /traces/0/spanSet/spans/0/attributes: [{ key: zone, value: { stringValue: a } }, { key: zone, value: { stringValue: b } }]

- name: listed values can be inserted into a query
  source: Tempo 3.0.3, which lists no durations
  spans:
    - { trace: 'a1', id: '1', name: x, ago: 60, seconds: 2, resource: { zones: [a, b] } }
  ask:
    - { get: /tempo/api/v2/search/tag/resource.zones/values, json: { /tagValues/0/value: a, /tagValues/1/value: b } }
    - { get: /tempo/api/v2/search/tag/duration/values, json: { /tagValues: [{ type: duration, value: 2s }] } }
    - { get: /tempo/api/search/tags, with: { scope: intrinsic }, json: { /tagNames/6: 'link:spanID' } }
    - { get: /tempo/api/search/tags, with: { scope: trace }, json: { /tagNames: [] } }
