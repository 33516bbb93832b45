"""Checks that faults cause no missed and no falsely resolved alert: check_rules.py BINARIES.

The test switches the conditions of rules.yaml on and off. At all times, the state changes of each alert must be a prefix
of the changes of its condition. After each fault, the two must become equal.
"""

import pathlib
import signal
import sys
import tempfile
import time
import urllib.parse

from receiver import Receiver, now_ms, unix_ms
from servers import EXTERNAL_URL, RESEND_SECONDS, ROLES, Servers

RULES = pathlib.Path(__file__).with_name("rules.yaml")
ALERTS = ["Metric", "Log"]
INTERVAL_MS, FOR_MS = 2000, 30_000  # as in rules.yaml
# By this time, Alertmanager has announced the end of an alert that was not resent.
EXPIRY_MS = (4 * RESEND_SECONDS + 3) * 1000
WAIT_SECONDS = 240
# These services fail throughout. There are enough of them to have data on both storage nodes.
STEADY = [f"steady-{number}" for number in range(24)]


class Scenario:
    def __init__(self, servers, receiver):
        self.servers, self.receiver, self.expected = servers, receiver, {}
        # The owner evaluates the default tenant's group. The standby serves the test's requests.
        self.owner, self.standby = "front-1", "front-2"

    # Conditions and observations

    def switch(self, state, *services, tenant="default"):
        for service in services:
            for name in ALERTS:
                self.expected.setdefault((tenant, name, service), []).append(state)
            self.retry(self.servers.send, self.standby, tenant, service, int(state == "firing"))

    def retry(self, attempt, *arguments):
        """Repeats `attempt` until its requests and assertions succeed. Fails at once on an unexpected state change."""
        deadline = time.monotonic() + WAIT_SECONDS
        while True:
            for source, key, seen, expected in self.differences():
                if seen != expected[: len(seen)]:
                    raise SystemExit(f"FAIL: {key} was {source} as {seen}, but its condition was {expected}")
            try:
                return attempt(*arguments)
            except (AssertionError, OSError):
                if time.monotonic() > deadline:
                    raise
            time.sleep(0.2)

    def wait(self, what, condition):
        def attempt():
            assert condition(), f"timed out waiting until {what}; undelivered: {self.differences()[:4]}"

        self.retry(attempt)

    def differences(self):
        with self.receiver.lock:
            return [
                (source, key, history.states.get(key, []), self.expected.get(key, []))
                for source, history in [("sent", self.receiver.sent), ("announced", self.receiver.announced)]
                for key in sorted({*history.states, *self.expected})
                if history.states.get(key) != self.expected.get(key)
            ]

    def wait_for_delivery(self):
        self.wait("all changes are delivered", lambda: not self.differences())

    def get(self, path, is_partial=False, **parameters):
        if is_partial:
            parameters["partial_response"] = "true"
        body = self.servers.queries[self.standby].get(path, **parameters)
        assert body["status"] == "success" and bool(body.get("warnings")) == is_partial, body
        return body["data"]

    def group(self):
        groups = self.get("/api/v1/rules")["groups"]
        assert len(groups) == 1, groups
        return groups[0]

    def active_since(self, state=None):
        """Returns the `activeAt` of the default tenant's alerts, by name and service."""
        return {(alert["labels"]["alertname"], alert["labels"]["service_name"]): unix_ms(alert["activeAt"])
                for alert in self.get("/api/v1/alerts")["alerts"] if state in (None, alert["state"])}

    def recorded(self):
        """Returns the samples of the recording rule, by Unix milliseconds."""
        (series,) = self.retry(lambda: self.get("/api/v1/query", query="services:failing[1h]"))["result"]
        return {round(seconds * 1000): int(value) for seconds, value in series["values"]}

    def count(self, front, metric):
        return self.servers.queries[front].count(f"oteld_rules_{metric}")

    def settled_evaluator(self):
        """Waits until each tenant's group has one owner, and returns the front that performs the next evaluation."""
        fronts = [self.owner, self.standby]
        self.wait("no group is shared", lambda: sum(self.count(front, "groups") for front in fronts) == 2)
        start = now_ms()
        self.wait("the group is evaluated", lambda: unix_ms(self.group()["lastEvaluation"]) > start)
        return self.group()["evaluator"]

    def wait_for_handback(self):
        self.wait("the owner evaluates again", lambda: self.settled_evaluator() == self.owner)

    # Steps

    def start(self):
        """alerts arrive with their tenant, external labels, annotations and link"""
        self.servers.start_alertmanager()
        for node in ROLES:
            self.servers.start_node(node)
        for node in ROLES:
            self.servers.processes[node].wait("it is ready", lambda: self.servers.queries[node].text("/readyz"))
        self.switch("firing", *STEADY, "flapping")
        self.switch("firing", "flapping", tenant="shop")
        for tenant in ["default", "shop"]:
            self.retry(self.servers.otelctl, self.standby, "rules", "load", "--tenant", tenant, RULES)
        self.wait_for_delivery()
        for rule, page in zip(self.group()["rules"][1:], ["metrics", "logs"]):
            for tenant, labels, parameters in [("default", {}, {}), ("shop", {"oteld_tenant": "shop"}, {"tenant": "shop"})]:
                alert = self.receiver.announced.latest[tenant, rule["name"], "flapping"]
                labels |= {"alertname": rule["name"], "service_name": "flapping", "region": "north"}
                assert alert["labels"] == labels, alert
                # The names in Chinese depend on the version of Alertmanager.
                texts = {text for name, text in alert["annotations"].items() if not name.startswith("oteld_")}
                assert texts == {"flapping fails in the north", "disk", "replace"}, alert
                assert alert["annotations"]["summary"] == "flapping fails in the north", alert
                url, query = alert["generatorURL"].split("?")
                assert url == f"{EXTERNAL_URL}/ui/{page}", alert
                linked = dict(urllib.parse.parse_qsl(query))
                start, end = map(unix_ms, linked.pop("range").split("/"))
                assert start < unix_ms(alert["startsAt"]) <= end, alert
                assert linked == {"q": rule["query"], "rule": "true", **parameters}, alert

    def kill_owner(self):
        """after kill -9 of the evaluating front, alerts and the recorded series continue"""
        if self.settled_evaluator() != self.owner:
            self.owner, self.standby = self.standby, self.owner
        self.switch("firing", "slow")
        self.wait("alerts are pending", lambda: len(self.active_since("pending")) == len(ALERTS))
        before = self.active_since()
        self.servers.processes[self.owner].kill()
        killed, last_evaluation = now_ms(), unix_ms(self.group()["lastEvaluation"])
        self.switch("firing", "in-gap", "brief")
        switched = now_ms()
        self.wait("an evaluation is due", lambda: now_ms() > switched + INTERVAL_MS)
        self.switch("resolved", "brief")

        self.wait("the killed front's alerts have expired", lambda: now_ms() > killed + EXPIRY_MS)
        self.wait_for_delivery()
        after = self.active_since("firing")
        assert before.items() <= after.items(), f"activeAt changed from {before} to {after}"
        for name in ALERTS:
            assert killed <= after[name, "in-gap"] <= switched + INTERVAL_MS, "the gap was not evaluated"
            fired = unix_ms(self.receiver.announced.latest["default", name, "slow"]["startsAt"])
            assert fired >= before[name, "slow"] + FOR_MS, "an alert fired early"

        # An overloaded machine may skip evaluations later, and must then count them. A failover takes about 10 s.
        recorded = self.recorded()
        missing = [at - killed for at in range(last_evaluation, max(recorded), INTERVAL_MS) if at not in recorded]
        skipped = sum(self.count(self.standby, f"{name}_total") for name in ["missed_iterations", "evaluation_failures"])
        assert len(missing) <= skipped and all(at > 8000 for at in missing), f"no samples {missing} ms after the kill"

        self.servers.start_node(self.owner)
        self.wait_for_handback()
        assert self.active_since("firing") == after, "activeAt changed when the front returned"

    def pause_owner(self):
        """a front that was paused sends neither an outdated resolution nor an outdated alert"""
        self.switch("resolved", "flapping")
        self.wait_for_delivery()
        # Pause just after a transmission: no sender can withdraw a request that is in flight.
        sent, alerts = self.count(self.owner, "sent_alerts_total"), len(self.active_since())
        self.wait("both receivers have responded", lambda: self.count(self.owner, "sent_alerts_total") >= sent + 2 * alerts)
        owner, standby = (self.servers.processes[front].process for front in [self.owner, self.standby])
        owner.send_signal(signal.SIGSTOP)
        self.switch("firing", "flapping")
        self.switch("resolved", "in-gap")
        self.wait_for_delivery()
        before = self.active_since()
        # The owner's first pull times out after 3 s. That must not make it trust its outdated state.
        standby.send_signal(signal.SIGSTOP)
        owner.send_signal(signal.SIGCONT)
        time.sleep(4.5)
        standby.send_signal(signal.SIGCONT)
        self.wait_for_handback()
        assert self.active_since() == before, "the alerts changed when the front continued"

    def lose_shards(self):
        """partial results resolve nothing and are not recorded"""
        before = self.active_since()
        self.servers.processes["storage-2"].kill()
        killed = now_ms()
        for rule, path in zip(self.group()["rules"][1:], ["/api/v1/query", "/loki/api/v1/query"]):
            result = self.retry(lambda: self.get(path, is_partial=True, query=rule["query"]))["result"]
            visible = {series["metric"]["service_name"] for series in result} & set(STEADY)
            assert 0 < len(visible) < len(STEADY), f"the fault must hide some services, but {path} has {visible}"
        self.wait("the rules report the partial result",
                  lambda: all("partial" in rule.get("lastError", "") for rule in self.group()["rules"]))
        self.wait("alerts from before the outage have expired", lambda: now_ms() > killed + EXPIRY_MS)

        self.servers.start_node("storage-2")
        self.wait("the rules recover", lambda: all(rule["health"] == "ok" for rule in self.group()["rules"]))
        assert self.active_since() == before, "the alerts changed during the outage"
        sums = {value for at, value in self.recorded().items() if at > killed}
        assert sums == {len(before) // len(ALERTS)}, f"the recorded sums are {sums}"

    def restart_alertmanager(self):
        """a restarted Alertmanager gets all alerts, including one that began while it was down"""
        failures = self.count(self.owner, "send_failures_total")
        self.servers.processes["alertmanager"].kill()
        self.switch("firing", "unheard")
        self.wait("the other receiver has the alert", lambda: ("default", "Log", "unheard") in self.receiver.sent.states)
        self.wait("the failure is counted", lambda: self.count(self.owner, "send_failures_total") > failures)
        self.receiver.announced.latest.clear()
        self.servers.start_alertmanager()
        firing = [key for key, states in self.expected.items() if states[-1] == "firing"]
        self.wait("all alerts are announced again", lambda: all(key in self.receiver.announced.latest for key in firing))

    def resolve(self):
        """alerts resolve when their conditions end, while the other tenant's keep firing"""
        self.switch("resolved", *STEADY, "flapping", "slow", "unheard")
        self.wait_for_delivery()
        self.wait("the API has no alerts", lambda: not self.active_since())
        self.wait("ALERTS has ended", lambda: not self.get("/api/v1/query", query="ALERTS")["result"])

    def run(self):
        for step in [self.start, self.kill_owner, self.pause_owner, self.lose_shards, self.restart_alertmanager,
                     self.resolve]:
            start = time.monotonic()
            step()
            self.wait_for_delivery()
            print(f"ok: {step.__doc__} ({time.monotonic() - start:.0f} s)")


def main():
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with tempfile.TemporaryDirectory() as work:
        receiver = Receiver()
        servers = Servers(pathlib.Path(sys.argv[1]), pathlib.Path(work), receiver.url)
        try:
            Scenario(servers, receiver).run()
        except BaseException:
            servers.print_logs()
            raise
        finally:
            servers.stop()


if __name__ == "__main__":
    main()
