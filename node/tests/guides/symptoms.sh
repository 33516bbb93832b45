# Sourced by docs/guides/troubleshooting.md: configures a small secured cluster whose errors are easy to provoke.
# shellcheck shell=bash

# Arguments: the query, OTLP/gRPC, OTLP/HTTP and node ports, each with its colon.
configure() {
  otelctl cert init
  export OTELCTL_SECRETS=secrets
  for n in 1 2 3; do
    cat >"node-$n.yaml" <<EOF
node: {name: node-$n, data_dir: data/node-$n, memory_bytes_max: 256MiB}
listen: {query: 127.0.0.$n$1, otlp_grpc: 127.0.0.$n$2, otlp_http: 127.0.0.$n$3, node: 127.0.0.$n$4}
meta: {members: [node-1=127.0.0.1$4, node-2=127.0.0.2$4, node-3=127.0.0.3$4]}
tls: {cert_file: secrets/localhost/tls.crt, key_file: secrets/localhost/tls.key, ca_file: secrets/ca.crt}
auth: {admin_token_file: secrets/admin.token}
query: {series_max: 10}
EOF
  done
}

start_node() { # number, flags...
  oteld run --config "node-$1.yaml" "${@:2}" >>"node-$1.log" 2>&1 &
  pids[$1]=$!
}

stop_node() { # number
  kill "${pids[$1]}"
  wait "${pids[$1]}"
}

# Posts JSON with $TOKEN. Prints the response, and fails unless it has the given status.
post() { # status, port and path, body, curl flags...
  local status
  status=$(curl -sS --cacert secrets/ca.crt ${TOKEN:+-H "Authorization: Bearer $TOKEN"} -o response -w '%{http_code}' \
    "https://127.0.0.1$2" --json "$3" "${@:4}")
  echo "$status $(<response)"
  [ "$status" = "$1" ]
}

log_record() { # timestamp
  echo '{"resourceLogs":[{"scopeLogs":[{"logRecords":[{"timeUnixNano":"'"$1"'"}]}]}]}'
}

# Prints a request with the gauges PREFIX_1 to PREFIX_12.
gauges() { # prefix
  local gauge='{"name":"'$1'_%g","gauge":{"dataPoints":[{"asInt":1,"timeUnixNano":"'$EPOCHSECONDS'000000000"}]}}'
  echo '{"resourceMetrics":[{"scopeMetrics":[{"metrics":['"$(seq -s, -f "$gauge" 12)"']}]}]}'
}
