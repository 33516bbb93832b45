import io.opentelemetry.api.GlobalOpenTelemetry;
import io.opentelemetry.api.trace.Span;
import java.util.List;

/**
 * Starts root spans under the agent's sampler. It waits for a policy that samples {@code GET /ready}, and then starts as
 * many spans of three other operations as its argument says.
 */
public final class Sampler {
  public static void main(String[] arguments) throws InterruptedException {
    // The initial probability is 0.001, so ten in a row mean that the policy has arrived.
    for (int streak = 0; streak < 10; streak++) {
      if (!isSampled("GET /ready")) {
        streak = -1;
        Thread.sleep(100);
      }
    }
    for (int i = 0; i < Integer.parseInt(arguments[0]); i++) {
      List.of("GET /health", "GET /pay", "GET /cart").forEach(Sampler::isSampled);
    }
  }

  private static boolean isSampled(String operation) {
    Span span = GlobalOpenTelemetry.getTracer("shop").spanBuilder(operation).startSpan();
    span.end();
    return span.getSpanContext().isSampled();
  }
}
