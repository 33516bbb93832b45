#!/usr/bin/env bash
# The OpenTelemetry Java agent hides its own exports, but records each export of Micrometer's OTLP registry as a trace.
# An idle service therefore sends one trace per step.
#
# opentelemetry-javaagent 2.34.0 with micrometer-registry-otlp 1.18.0, whose sender uses HttpURLConnection.
#
# Output seen:
#   HttpURLConnection instrumented: true, exports: 1, spans named POST: 1
#   HttpURLConnection instrumented: false, exports: 1, spans named POST: 0
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cat >pom.xml <<'XML'
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>finding</groupId><artifactId>finding</artifactId><version>0</version>
  <dependencies>
    <dependency>
      <groupId>io.opentelemetry.javaagent</groupId><artifactId>opentelemetry-javaagent</artifactId><version>2.34.0</version>
    </dependency>
    <dependency>
      <groupId>io.micrometer</groupId><artifactId>micrometer-registry-otlp</artifactId><version>1.18.0</version>
    </dependency>
  </dependencies>
</project>
XML
mvn --batch-mode --quiet org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies -DoutputDirectory=lib >&2
mv lib/opentelemetry-javaagent-2.34.0.jar agent.jar
cat >Idle.java <<'JAVA'
import com.sun.net.httpserver.HttpServer;
import io.micrometer.core.instrument.Clock;
import io.micrometer.registry.otlp.OtlpMeterRegistry;
import java.net.InetSocketAddress;
import java.util.Map;

public class Idle {
  public static void main(String[] arguments) throws Exception {
    var server = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
    server.createContext("/", exchange -> {
      System.out.println("export received");
      exchange.sendResponseHeaders(200, -1);
      exchange.close();
    });
    server.start();
    var settings = Map.of("otlp.url", "http://127.0.0.1:" + server.getAddress().getPort(), "otlp.step", "365d");
    var registry = new OtlpMeterRegistry(settings::get, Clock.SYSTEM);
    registry.counter("orders").increment();
    registry.close();
    server.stop(0);
  }
}
JAVA
javac -cp 'lib/*' Idle.java
export OTEL_TRACES_EXPORTER=console OTEL_METRICS_EXPORTER=none OTEL_LOGS_EXPORTER=none
export OTEL_INSTRUMENTATION_JAVA_HTTP_SERVER_ENABLED=false
results=
for enabled in true false; do
  OTEL_INSTRUMENTATION_HTTP_URL_CONNECTION_ENABLED=$enabled java -javaagent:agent.jar -cp '.:lib/*' Idle >output 2>&1
  exports=$(grep -c 'export received' output || true)
  spans=$(grep -c "'POST' : .* CLIENT" output || true)
  echo "HttpURLConnection instrumented: $enabled, exports: $exports, spans named POST: $spans"
  results+="$exports $spans;"
done
[ "$results" = "1 1;1 0;" ]
