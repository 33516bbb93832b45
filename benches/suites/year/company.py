"""The daily telemetry and administration of a company whose pods, tenants and alerts keep changing."""

import collections
import hashlib
import itertools

from harness.load import DAY_SECONDS
from harness.server import RETRY_SECONDS_MAX, BenchmarkError, wait_until

MAIN_TENANT = "shop"
# A further tenant writes for this long.
TENANT_DAYS = 2
# Each pod has one row of each signal per hour, and one of them is of the user whose records are deleted.
HOURS = 24
DELETED_HOUR = 7
ROLLUP_RETENTION_FACTOR = 4
BACKUP_DAYS = 7
RENEWAL_DAYS = 30
CUMULATIVE = 2

RULES = """groups:
  - name: pods
    interval: 1s
    rules:
      - alert: PodIsBusy
        expr: count by (k8s_pod_name) (last_over_time(requests_total[2d])) > 0
"""


def attributes(**values):
    return [{"key": key.replace("_", "."), "value": {"stringValue": value}} for key, value in values.items()]


def log_scope(pod, times):
    def record(hour, time):
        user = "forgotten" if hour == DELETED_HOUR else f"{pod}-{hour}"
        return {"timeUnixNano": time, "body": {"stringValue": f"msg=checkout user={user} ms={hour}"}}

    return {"logRecords": list(itertools.starmap(record, enumerate(times)))}


def span_scope(pod, times):
    def span(time):
        ids = hashlib.sha256(f"{pod} {time}".encode()).hexdigest()
        times = {"startTimeUnixNano": time, "endTimeUnixNano": time + 10**7}
        return {"traceId": ids[:32], "spanId": ids[32:48], "name": "checkout", "kind": 2, **times}

    return {"spans": list(map(span, times))}


def metric_scope(_pod, times):
    points = [{"startTimeUnixNano": times[0], "timeUnixNano": time, "asInt": hour} for hour, time in enumerate(times)]
    counter = {"aggregationTemporality": CUMULATIVE, "isMonotonic": True, "dataPoints": points}
    return {"metrics": [{"name": "requests", "sum": counter}]}


# By signal: the suffix of OTLP's field names, and the function that returns the rows of a pod.
SIGNALS = {"logs": ("Logs", log_scope), "traces": ("Spans", span_scope), "metrics": ("Metrics", metric_scope)}

Tenant = collections.namedtuple("Tenant", "name token pods")


class Company:
    def __init__(self, cluster, options):
        self.cluster = cluster
        self.options = options
        self.rule_file = options.data / "pods.yaml"
        self.rule_file.write_text(RULES)
        self.backup_key = options.data / "backup.key"
        self.backup_key.write_text("the key of the backups of a benchmark")
        cluster.ctl("retention", "set", "rollups-1h", f"{ROLLUP_RETENTION_FACTOR * options.retention_days}d")
        for signal in SIGNALS:
            cluster.ctl("retention", "set", signal, f"{options.retention_days}d", "--yes", "--now")
        self.main = self.add_tenant(MAIN_TENANT, options.pods)
        self.guests = collections.deque()

    def add_tenant(self, name, pods, *token_options):
        self.cluster.ctl("tenant", "set", name, "--ingest-rate=100000")
        self.cluster.ctl("--tenant", name, "rules", "load", self.rule_file)
        return Tenant(name, self.cluster.ctl("token", "create", "--tenant", name, "--scope=write", *token_options), pods)

    def remove_tenant(self, tenant):
        """Leaves the tenant's data and token to expire."""
        self.cluster.ctl("--tenant", tenant.name, "rules", "delete", self.rule_file.name)
        self.cluster.ctl("tenant", "set", tenant.name, "--ingest-rate=default")

    def midnight(self, day):
        return self.cluster.clock.seconds_at(day) // DAY_SECONDS * DAY_SECONDS

    def write_yesterday(self, tenant, day):
        times = [(self.midnight(day - 1) + hour * 3600 + 1800) * 10**9 for hour in range(HOURS)]
        pods = [f"checkout-{day}-{number}" for number in range(tenant.pods)]
        for signal, (suffix, scope) in SIGNALS.items():
            resources = [
                {
                    "resource": {"attributes": attributes(service_name="checkout", k8s_pod_name=pod)},
                    f"scope{suffix}": [scope(pod, times)],
                }
                for pod in pods
            ]
            self.cluster.write(tenant.name, tenant.token, signal, {f"resource{suffix}": resources})

    def is_rolled_up(self):
        """Flushes the memtables first, because rollups wait for that. The service statistics keep adding points."""
        self.cluster.query(MAIN_TENANT, "/api/v1/admin/shards/compare", before_unix_nano=1)
        resolutions = self.cluster.query(MAIN_TENANT, "/api/v1/rollups")["resolutions"]
        return not any(resolution["pending_days"] for resolution in resolutions)

    def live(self, day):
        """Does the work of a day."""
        self.guests.append(self.add_tenant(f"guest-{day}", 1, f"--expires={2 * TENANT_DAYS}d"))
        if len(self.guests) > TENANT_DAYS:
            self.remove_tenant(self.guests.popleft())
        for tenant in (self.main, *self.guests):
            self.write_yesterday(tenant, day)
        records = '{service_name="checkout"} |= "user=forgotten"'
        period = [f"--start={self.midnight(day - 1)}", f"--end={self.midnight(day)}"]
        self.cluster.ctl_with_retries("delete", "logs", records, "--tenant", MAIN_TENANT, *period, "--yes")
        wait_until("the rollups are built", self.is_rolled_up, RETRY_SECONDS_MAX)
        if day % BACKUP_DAYS == 0:
            self.cluster.ctl("backup", self.cluster.backups, "--backup-key-file", self.backup_key, "--keep=3")
        if day % RENEWAL_DAYS == 0:
            self.cluster.renew_certificate()

    def check(self, day):
        """Counts the rows of the days that have not begun to expire, and the points that only rollups still have."""
        raw_days = min(day, self.options.retention_days - 1)
        rollup_days = min(day, ROLLUP_RETENTION_FACTOR * self.options.retention_days - 1)
        pods = self.main.pods
        for api, query, expected in (
            ("loki", f'sum(count_over_time({{service_name="checkout"}}[{raw_days}d]))', raw_days * pods * (HOURS - 1)),
            ("prometheus", f"sum(count_over_time(requests_total[{rollup_days}d]))", rollup_days * pods * HOURS),
        ):
            response = self.cluster.query(MAIN_TENANT, f"/{api}/api/v1/query", query=query, time=self.midnight(day))
            if [series["value"][1] for series in response["data"]["result"]] != [str(expected)]:
                raise BenchmarkError(f"on day {day}, {query} is not {expected}: {response}")
