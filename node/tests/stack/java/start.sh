#!/bin/sh
# Runs `java ARGUMENT...` with the settings that the documentation shows. If FRONT is set, it uses the remote sampler.
# The working directory has the agent and, for TLS, the cluster's secrets.
set -eu
export JAVA_TOOL_OPTIONS=-javaagent:opentelemetry-javaagent.jar

if [ -n "${OTEL_EXPORTER_OTLP_CERTIFICATE:-}" ]; then
  rm -f truststore.p12
  keytool -importcert -noprompt -file secrets/ca.crt -keystore truststore.p12 -storepass changeit
  JAVA_TOOL_OPTIONS="$JAVA_TOOL_OPTIONS -Djavax.net.ssl.trustStore=truststore.p12"
  JAVA_TOOL_OPTIONS="$JAVA_TOOL_OPTIONS -Djavax.net.ssl.trustStorePassword=changeit"
fi

export OTEL_INSTRUMENTATION_HTTP_URL_CONNECTION_ENABLED=false

if [ -n "${FRONT:-}" ]; then
  export OTEL_TRACES_SAMPLER=parentbased_jaeger_remote
  export OTEL_TRACES_SAMPLER_ARG="endpoint=https://$FRONT,pollingIntervalMs=10000"
fi
exec java "$@"
