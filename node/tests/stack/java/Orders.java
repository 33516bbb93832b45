import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import io.micrometer.core.instrument.Clock;
import io.micrometer.core.instrument.Counter;
import io.micrometer.core.instrument.Timer;
import io.micrometer.registry.otlp.OtlpConfig;
import io.micrometer.registry.otlp.OtlpMeterRegistry;
import io.opentelemetry.instrumentation.annotations.WithSpan;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.SocketTimeoutException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.List;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Serves {@code GET /orders?ID}. Arguments: the port, and the addresses of the replicas of the stock service.
 *
 * <p>Each request produces four spans, one log record and one increment of a counter. Every tenth order fails with the
 * same exception, around one of two causes.
 */
public final class Orders {
  private static final Logger LOG = LoggerFactory.getLogger(Orders.class);

  private final HttpClient client = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
  private final Connection database;
  private final List<String> stock;
  private final Counter received;
  private final Timer duration;

  private Orders(List<String> stock) throws SQLException {
    this.stock = stock;
    database = DriverManager.getConnection("jdbc:h2:mem:shop;INIT=CREATE TABLE orders (id INT PRIMARY KEY)");

    OtlpConfig config = System::getProperty; // for example -Dotlp.step=10s
    var registry = new OtlpMeterRegistry(config, Clock.SYSTEM);
    Runtime.getRuntime().addShutdownHook(new Thread(registry::close));
    received = registry.counter("orders.received");
    duration = Timer.builder("orders.duration").publishPercentileHistogram().register(registry);
  }

  public static void main(String[] arguments) throws Exception {
    var orders = new Orders(List.of(arguments).subList(1, arguments.length));
    var server = HttpServer.create(new InetSocketAddress("127.0.0.1", Integer.parseInt(arguments[0])), 0);
    server.createContext("/orders", orders::handle);
    server.start();
  }

  private void handle(HttpExchange exchange) throws IOException {
    int id = Integer.parseInt(exchange.getRequestURI().getQuery());
    int status = 200;
    received.increment();
    try {
      duration.recordCallable(() -> place(id));
      LOG.info("order {} placed", id);
    } catch (Exception error) {
      LOG.error("order {} failed", id, error);
      status = 500;
    }
    exchange.sendResponseHeaders(status, -1);
    exchange.close();
  }

  @WithSpan
  private Void place(int id) throws SQLException, IOException, InterruptedException {
    try (var insert = database.prepareStatement("INSERT INTO orders VALUES (?)")) {
      insert.setInt(1, id);
      insert.executeUpdate();
    }
    var url = URI.create("http://" + stock.get(id % stock.size()) + "/stock/" + id);
    client.send(HttpRequest.newBuilder(url).build(), HttpResponse.BodyHandlers.discarding());
    if (id % 10 == 0) {
      var cause = id % 20 == 0 ? new SocketTimeoutException("read timed out") : new SQLException("card table is locked");
      throw new IllegalStateException("cannot charge the card", cause);
    }
    return null;
  }
}
