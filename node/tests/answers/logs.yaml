- name: streams select by label
  source: Loki 3.7.6
  logs:
    - { ago: 30, body: one }
    - { ago: 29, body: two, resource: { service.name: t } }
  ask:
    - { logql: '{service_name="s"}', lines: [one] }
    - { logql: 'sum by (service_name) (count_over_time({service_name=~".+"}[1m]))', is: { service_name=s: 1, service_name=t: 1 } }
    - { logql: '{', refused: parse }

- name: a comparison drops lines without the label, also those that do not parse
  source: Loki 3.7.6
  logs:
    - { ago: 30, body: '{"status":200}' }
    - { ago: 29, body: '{"status":503}' }
    - { ago: 28, body: Server started }
    - { ago: 27, body: '' }
  ask:
    - { logql: '{service_name="s"} | json | status >= 500', lines: ['{"status":503}'] }
    - { logql: '{service_name="s"} | unpack | status >= 500', lines: [] }
    - { logql: '{service_name="s"} | json | took > 1s', lines: [] }
    - { logql: 'sum(count_over_time({service_name="s"} | json | status >= 500 [5m]))', is: { '': 1 } }
    - { logql: 'sum(count_over_time({service_name="s"} | json [5m]))', is: { '': 4 } }
    - { logql: 'sum by (__error__) (count_over_time({service_name="s"} | json [5m]))', is: { '': 2, __error__=JSONParserErr: 2 } }
    - { logql: 'sum by (status) (count_over_time({service_name="s"} | json [5m]))', refused: JSONParserErr }
    - { logql: 'max(count_over_time({service_name="s"} | json [5m]))', refused: JSONParserErr }

- name: a value that is no number keeps its line, and a strict parser's error does not
  source: Loki 3.7.6
  logs:
    - { ago: 30, body: 'msg=text code=7' }
    - { ago: 29, body: 'msg=4 code="open' }
  ask:
    - { logql: '{service_name="s"} | logfmt --strict | code > 5', lines: ['msg=text code=7'] }
    - { logql: '{service_name="s"} | logfmt | msg > 5', lines: ['msg=text code=7'] }

- name: the first level in a line is its level
  source: Loki 3.7.6
  logs:
    - { ago: 30, body: ERROR failed to export trace }
    - { ago: 29, body: '2026-12-18 12:00:00 ERROR [trace-id=5] x' }
    - { ago: 28, body: WARN debug mode is on }
    - { ago: 27, body: INFO retry after error }
    - { ago: 26, body: INFO err=none }
    - { ago: 25, body: '{"msg":"ERROR: no trace"}' }
    - { ago: 24, body: 'java.lang.Error: x' }
    - { ago: 23, body: ERR-123 }
    - { ago: 22, body: disk, severityText: emerg }
    - { ago: 21, body: an error, severityText: notice }
  ask:
    - { logql: '{service_name="s"} | detected_level="error"', lines: [ERROR failed to export trace, '2026-12-18 12:00:00 ERROR [trace-id=5] x', '{"msg":"ERROR: no trace"}'] }
    - { logql: '{service_name="s"} | detected_level="warn"', lines: [WARN debug mode is on] }
    - { logql: '{service_name="s"} | detected_level="info"', lines: [INFO retry after error, INFO err=none] }
    - { logql: '{service_name="s"} | detected_level="unknown"', lines: ['java.lang.Error: x', ERR-123] }
    - { logql: 'sum by (detected_level) (count_over_time({service_name="s"} | severity_text!="" [1m]))', is: { detected_level=emerg: 1, detected_level=notice: 1 } }

- name: a log graph has its steps from its start on, and none after its end
  source: the range queries of Prometheus
  logs:
    - { ago: 3, body: now }
  ask:
    - { logql: 'sum(count_over_time({service_name="s"}[1m]))', range: [121, 0, 60], is: { '': [1] } }
    - { logql: 'sum(count_over_time({service_name="s"}[1m]))', range: [130, 0, 60], is: {} }
    - { logql: 'sum(count_over_time({service_name="s"}[1h]))', with: { start: '1700000001', end: '1700000002', step: '60' }, range: [0, 0, 60], is: {} }

- name: an empty dashboard variable hides no lines
  source: Loki 3.7.6
  logs:
    - { ago: 30, body: level=info n=1 }
    - { ago: 29, body: n=2 }
  ask:
    - { logql: '{service_name="s"} | logfmt | level=~""', lines: [level=info n=1, n=2] }
    - { logql: '{service_name="s"} | logfmt | n=~"" and level="info"', lines: [level=info n=1] }
    - { logql: '{service_name="s"} | logfmt | level=""', lines: [n=2] }

- name: an attribute stays beside a field of the line with its name
  source: Loki 3.7.6
  logs:
    - { ago: 30, body: '{"user":"line","n":5}', attributes: { user: attribute, n: 7 } }
  ask:
    - { logql: '{service_name="s"} | json', labels: [{ user: attribute, user_extracted: line, n: '7', n_extracted: '5' }] }
    - { logql: '{service_name="s"} | json user="user"', labels: [{ user: attribute, user_extracted: line }] }
    - { logql: 'sum by (user) (sum_over_time({service_name="s"} | json | unwrap n [1m]))', is: { user=attribute: 7 } }
    - { logql: 'sum by (user_extracted) (sum_over_time({service_name="s"} | json | unwrap n_extracted [1m]))', is: { user_extracted=line: 5 } }

- name: label_format works from left to right
  source: Loki 3.7.6
  logs:
    - { ago: 30, body: method=GET path=/x }
  ask:
    - { logql: '{service_name="s"} | logfmt | label_format a=method, b="{{.a}}-{{.method}}"', labels: [{ a: GET, b: GET-, method: '' }] }
    - { logql: '{service_name="s"} | logfmt | label_format method=path, path=method', labels: [{ path: /x, method: '' }] }

- name: lines of one time are in the order in which they were sent
  source: Loki keeps the order of writing among equal times, and turns it round for direction=backward
  logs:
    - { ago: 30, body: line 0 }
    - { ago: 30, body: line 1 }
    - { ago: 30, body: line 2 }
    - { ago: 30, body: line 3 }
    - { ago: 20, body: later }
  ask:
    - { logql: '{service_name="s"}', lines: [line 0, line 1, line 2, line 3, later] }
    - { logql: '{service_name="s"}', with: { direction: backward }, lines: [later, line 3, line 2, line 1, line 0] }
    - { logql: '{service_name="s"}', with: { direction: backward, limit: 3 }, lines: [later, line 3, line 2] }
    - { logql: '{service_name="s"}', with: { limit: 2 }, lines: [line 0, line 1] }

- name: no attribute hides another whose name looks the same as a label
  source: 'OpenTelemetry: attributes are told apart by their keys'
  logs:
    - { ago: 30, body: x, attributes: { user.id: dot, user_id: plain, 地域: 東京, 都市: 大阪, _p: private } }
  ask:
    - { logql: '{service_name="s"}', labels: [{ user_id: plain, user_id_extracted: dot, 地域: 東京, 都市: 大阪, _p: private }] }
    - { logql: '{service_name="s"} | 地域="東京" | user_id_extracted="dot"', lines: [x] }
    - { logql: 'sum by (都市) (count_over_time({service_name="s"}[1m]))', is: { 都市=大阪: 1 } }

- name: fields of lines are read as they are written
  source: Loki 3.7.6; escapes as in JSON
  logs:
    - { ago: 30, body: 'msg="a\"b\n" a=1 a=2 code=205' }
    - { ago: 29, body: '{"list":[1, 2],"price":1.10}' }
  ask:
    - { logql: '{service_name="s"} |= "msg" | logfmt', labels: [{ msg: "a\"b\n", code: '205' }] }
    - { logql: '{service_name="s"} |= "msg" | logfmt x="a"', labels: [{ x: '2' }] }
    - { logql: '{service_name="s"} | logfmt | code>=205 code<208', lines: ['msg="a\"b\n" a=1 a=2 code=205'] }
    - { logql: '{service_name="s"} |= "price" | json x="list", y="price"', labels: [{ x: '[1, 2]', y: '1.10' }] }
    - { logql: 'sum(count_over_time(({service_name="s"} | logfmt)[5m]))', is: { '': 2 } }
    - { logql: '{service_name="s"}', with: { start: '1700000000', end: '1700000000' }, lines: [] }

- name: templates know functions, conditions and trimming
  source: Loki's template functions; Go's text/template
  logs:
    - { ago: 30, body: level=warn status=200 took=1.5s }
  ask:
    - { logql: '{service_name="s"} | logfmt | line_format `{{ .level | ToUpper | printf "%-6s" }}|{{ .status }}`', lines: ['WARN  |200'] }
    - { logql: '{service_name="s"} | logfmt | line_format `a {{- .level -}} b{{ if eq .status "200" }} ok{{ else }} no{{ end }}`', lines: [awarnb ok] }
    - { logql: '{service_name="s"} | logfmt | label_format ms=`{{ mulf (duration_seconds .took) 1000 }}`', labels: [{ ms: '1500' }] }
    - { logql: 'sum by (class) (count_over_time({service_name="s"} | logfmt | label_format class=`{{ trunc 1 .status }}xx` [1m]))', is: { class=2xx: 1 } }
    - { logql: '{service_name="s"} | line_format `{{ .level | Shout }}`', refused: not defined }

- name: addresses, deviations, counters and joins of many to one
  source: Loki's documentation of LogQL
  logs:
    - { ago: 50, body: addr=10.1.2.3 n=5 }
    - { ago: 40, body: addr=10.1.2.3 n=15 }
    - { ago: 30, body: addr=192.168.4.5 n=25 }
  ask:
    - { logql: '{service_name="s"} |= ip("10.0.0.0/8")', lines: [addr=10.1.2.3 n=5, addr=10.1.2.3 n=15] }
    - { logql: '{service_name="s"} | logfmt | addr=ip("192.168.4.1-192.168.4.9")', lines: [addr=192.168.4.5 n=25] }
    - { logql: 'stddev(sum by (addr) (count_over_time({service_name="s"} | logfmt [1m])))', is: { '': 0.5 } }
    - { logql: 'sum(rate_counter({service_name="s"} | logfmt | drop addr | unwrap n [1m]))', is: { '': 0.5 } }
    - logql: 'sum by (service_name, addr) (count_over_time({service_name="s"} | logfmt [1m])) / on (service_name) group_left sum by (service_name) (count_over_time({service_name="s"}[1m]))'
      is: { 'addr=10.1.2.3,service_name=s': 0.6666666666666666, 'addr=192.168.4.5,service_name=s': 0.3333333333333333 }

- name: a value of logfmt may have an equals sign in it
  source: the line itself; Loki 3.7.6 loses the value without an __error__
  logs:
    - { ago: 30, body: 'url=/p?a=b n=1' }
  ask:
    - { logql: '{service_name="s"} | logfmt', labels: [{ url: '/p?a=b', n: '1', __error__: '' }] }
