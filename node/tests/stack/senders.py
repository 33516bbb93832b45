"""The Collector and the services, the traffic that drives them, and the counts that this traffic must produce."""

import collections
import os
import pathlib
import threading
import time
import urllib.error

from cluster import CA_FILE, REPOSITORY, Process, free_address, is_listening, wait_until
from oteld import Queries, opener

TOOLS = REPOSITORY / os.environ.get("CARGO_TARGET_DIR", "target") / "tools"
HERE = pathlib.Path(__file__).resolve().parent
# Shorter than the defaults of up to a minute, to send more requests in less time.
EXPORT_INTERVALS = {"OTEL_BSP_SCHEDULE_DELAY": "1000", "OTEL_METRIC_EXPORT_INTERVAL": "2000"}
ORDERS_PER_SECOND = 10
# Two of Micrometer, and one of the agent.
JAVA_COUNTERS = ("orders_received_total", "orders_duration_milliseconds_count", "http_server_request_duration_seconds_count")
GO_COUNTERS = ("stock_reservations_total", "http_server_request_duration_seconds_count")


class Collector(Process):
    """Runs docker/collector/collector.yaml. Only the port of its own metrics is overridden."""

    def __init__(self, endpoint, **variables):
        self.http, self.metrics = free_address(), Queries(free_address())
        host, port = self.metrics.address.split(":")
        readers = f"[pull: {{exporter: {{prometheus: {{host: {host}, port: {port}}}}}}}]"
        configs = [REPOSITORY / "docker/collector/collector.yaml", f"yaml:service::telemetry::metrics::readers: {readers}"]
        variables |= {"EXPORT_ENDPOINT": endpoint, "STATE_DIR": "collector", "LOG_DIR": "files"}
        variables |= {"RECEIVE_GRPC": free_address(), "RECEIVE_HTTP": self.http}
        pathlib.Path("files").mkdir(exist_ok=True)
        flags = ["--feature-gates=stanza.synchronousLogEmitter", *(f"--config={each}" for each in configs)]
        super().__init__("collector", [TOOLS / "collector/collector", *flags], **variables)

    def start(self):
        super().start()
        wait_until("the Collector listens", lambda: is_listening(self.http) and self.metrics.text("/metrics"))

    def count(self, metric):
        return self.metrics.count(f"otelcol_{metric}") + self.metrics.count(f"otelcol_{metric}_total")

    def accepted(self):
        """Returns the number of spans and log records that were queued since the start."""
        return self.count("receiver_accepted_spans") + self.count("receiver_accepted_log_records")

    def is_drained(self):
        return self.count("exporter_queue_size") == 0


def java(*arguments):
    """Returns the command that runs a Java program under the agent."""
    tools = TOOLS / "java-services"
    if not os.path.exists("opentelemetry-javaagent.jar"):
        os.symlink(tools / "opentelemetry-javaagent.jar", "opentelemetry-javaagent.jar")
    logging = f"-Dlogback.configurationFile={HERE}/java/logback.xml"
    return [HERE / "java/start.sh", "-cp", f"{tools}/classes:{tools}/lib/*", logging, *arguments]


def direct(front, token):
    """Returns the variables with which an SDK sends to a front, as in docs/guides/sending.md."""
    variables = {"ENDPOINT": f"https://{front.http}", "CERTIFICATE": CA_FILE, "HEADERS": f"authorization=Bearer%20{token}"}
    return {f"OTEL_EXPORTER_OTLP_{name}": value for name, value in variables.items()}


class Shop:
    """The Java service `orders`, two replicas of the Go service `stock`, and the log file of `billing`."""

    def __init__(self, **variables):
        variables = EXPORT_INTERVALS | variables
        self.address, replicas = free_address(), [free_address(), free_address()]
        commands = {f"stock-{number}": [TOOLS / "go-services/stock", address] for number, address in enumerate(replicas, 1)}
        commands["orders-1"] = java("-Dotlp.step=2s", "Orders", self.address.split(":")[1], *replicas)
        self.services = []
        for name, command in commands.items():
            identity = {"OTEL_SERVICE_NAME": name.split("-")[0], "OTEL_RESOURCE_ATTRIBUTES": f"service.instance.id={name}"}
            self.services.append(Process(name, command, **(identity | variables)))
        wait_until("the services listen", lambda: all(map(is_listening, [self.address, *replicas])))
        self.orders = self.lines = 0
        self.file_lock = threading.Lock()

    def order(self):
        self.orders += 1
        try:
            status = opener().open(f"http://{self.address}/orders?{self.orders}", timeout=60).status
        except urllib.error.HTTPError as error:
            status = error.code
        if status != (200 if self.orders % 10 else 500):
            raise SystemExit(f"FAIL: order {self.orders} got status {status}")

    def log(self, count, padding=0):
        """Appends lines without timestamps. Every second one is the same, and must not be taken for a retry."""
        with self.file_lock, open("files/billing.log", "a", encoding="utf-8") as file:
            numbers = range(self.lines, self.lines + count)
            lines = [f"invoice {number} sent{' x' * padding}\n" if number % 2 else "login failed\n" for number in numbers]
            file.write("".join(lines))
            self.lines += count

    def run_during(self, action):
        """Places orders and writes lines while `action` runs."""
        done = threading.Event()
        failures = []

        def traffic():
            try:
                while not done.wait(1 / ORDERS_PER_SECOND):
                    self.order()
                    self.log(4)
            except (OSError, SystemExit) as failure:
                failures.append(failure)

        thread = threading.Thread(target=traffic)
        thread.start()
        try:
            action()
            # Also covers the time just after a fault.
            time.sleep(2)
        finally:
            done.set()
            thread.join()
        if failures:
            raise failures[0]

    def stop(self):
        for service in self.services:
            service.stop()

    def items(self):
        """Returns the number of spans and log records that were produced."""
        return sum(count for name, count in self.expected().items() if name.startswith(("spans", "logs")))

    def expected(self):
        """Returns the ground truth, in the form of `stored`."""
        orders, failed = self.orders, self.orders // 10
        spans = ("orders GET /orders", "orders Orders.place", "orders INSERT shop.orders", "orders GET", "stock GET /stock/{order}")
        counts = {f"spans {name}": orders for name in spans}
        counts |= {"logs orders info": orders - failed, "logs orders error": failed, "logs stock info": orders}
        counts |= {"logs billing unknown": self.lines, "distinct invoices": self.lines // 2}
        counts |= {"distinct orders orders": orders, "distinct orders stock": orders}
        for metric in GO_COUNTERS:
            counts |= {f"{metric} stock-1": orders // 2, f"{metric} stock-2": orders - orders // 2}
        counts |= {f"{metric} orders-1": orders for metric in JAVA_COUNTERS}
        return {name: count for name, count in counts.items() if count}


def stored(queries):
    """Counts a tenant's spans, log records and counter increments."""

    def vector(api, query):
        body = queries.get(f"/{api}/api/v1/query", query=query)
        if body.get("status") != "success" or body.get("warnings"):
            counts[f"{query}: {body}"] = 1
            return []
        return [(sample["metric"], round(float(sample["value"][1]))) for sample in body["data"]["result"]]

    counts = collections.Counter()
    for service in ("orders", "stock"):
        for name, count in span_counts(queries, service).items():
            counts[f"spans {service} {name}"] = count
    for labels, count in vector("loki", 'sum by (service_name, detected_level) (count_over_time({service_name=~".+"} [1h]))'):
        counts[f"logs {labels['service_name']} {labels.get('detected_level', 'unknown')}"] = count
    # Equal totals could hide a lost record behind a duplicate.
    for name, selection in {
        "invoices": '{service_name="billing"} |= "invoice" | pattern "invoice <id> <_>"',
        "orders orders": '{service_name="orders"} | pattern "order <id> <_>"',
        "orders stock": '{service_name="stock"} | label_format id=order',
    }.items():
        for _, count in vector("loki", f"count(sum by (id) (count_over_time({selection} [1h])))"):
            counts[f"distinct {name}"] = count
    for metric in sorted({*JAVA_COUNTERS, *GO_COUNTERS}):
        for labels, count in vector("prometheus", f"sum by (instance) (last_over_time({metric}[1h]))"):
            counts[f"{metric} {labels['instance']}"] = count
    return dict(counts)


def span_counts(queries, service):
    services = queries.get("/api/v1/services/stats", service=service).get("services", [])
    return {operation["name"]: operation["count"] for each in services for operation in each["operations"]}
