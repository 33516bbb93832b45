"""Follows docs/guides/kubernetes.md on a real kubelet, while a sender without retries writes through the Service."""

import base64
import json
import os
import ssl
from pathlib import Path

import api_server
import kubelet
from api_server import get
from harness import ROOT, Servers, attempt, expect_failure, guide_blocks, require_sandbox, run, step, wait_for
from sender import Endpoint, Sender

IMAGE = "registry.example.com/oteld"
# The guide upgrades to this tag.
UPGRADED_IMAGE = f"{IMAGE}:0.2.1"
KUBECTL = "kubectl -n telemetry"
UPGRADE = "helm -n telemetry upgrade oteld docker/helm/oteld --reset-then-reuse-values"
ONE_SMALL_MACHINE = """
storage: {hostSpread: preferred, resources: {requests: {cpu: 150m, memory: 128Mi}}}
front: {resources: {requests: {cpu: 150m, memory: 128Mi}}}
"""


def follow(heading):
    (block,) = guide_blocks("kubernetes", heading)
    return run(block)


def pods(component="storage,front", namespace="telemetry"):
    return get(f"pods -l 'app.kubernetes.io/component in ({component})'", namespace)


def pod_ids(component="storage,front"):
    return {pod["metadata"]["uid"] for pod in pods(component)}


def endpoint(token, address=None):
    address = address or get("service oteld")["spec"]["clusterIP"]
    return Endpoint(address, "oteld.telemetry.svc", Path("secrets/ca.crt").read_text(), token)


def wait_until_healthy(storage=3, fronts=2):
    """Waits until the cluster's nodes are exactly the expected ready pods, and every storage node has shards."""

    def is_healthy():
        current = pods()
        assert len(current) == storage + fronts, f"{len(current)} pods"
        assert all(pod["status"].get("containerStatuses", [{}])[0].get("ready") for pod in current), "unready pods"
        status = json.loads(run(f"{KUBECTL} exec oteld-storage-0 -- otelctl cluster status -o json"))
        assert status["verdict"] == "healthy" and status["shards"]["moving"] == 0, status
        assert {node["name"] for node in status["nodes"]} == {pod["metadata"]["name"] for pod in current}, status
        assert sum(node["shards"] > 0 for node in status["nodes"]) == storage, status
        return status

    status = wait_for("a healthy cluster", is_healthy)
    assert len(status["meta"]["members"]) == 3, status
    assert {node["zone"] for node in status["nodes"]} == {kubelet.ZONE}, status
    assert not any(pod["status"]["containerStatuses"][0]["restartCount"] for pod in pods()), "a container crashed"


def install():
    follow("Create the secrets")
    write_values, helm_install = guide_blocks("kubernetes", "Install")
    run(write_values)
    run("cat >>oteld-values.yaml", ONE_SMALL_MACHINE)
    run(helm_install)
    wait_until_healthy()
    assert "HEALTHY" in follow("Check the cluster")
    assert endpoint("").request(4318, "/v1/logs", "{}")[0] == 401
    follow("Connect clients")


def an_upgrade_replaces_every_pod():
    before = pod_ids()
    follow("Upgrade")
    wait_until_healthy()
    assert not before & pod_ids()
    assert {pod["spec"]["containers"][0]["image"] for pod in pods()} == {UPGRADED_IMAGE}


def storage_scales_up_without_restarts():
    before = pod_ids()
    follow("Add storage nodes")
    wait_until_healthy(storage=5)
    assert before < pod_ids()


def a_failed_drain_stops_no_pod():
    before, otelctl = pod_ids(), f"{KUBECTL} exec oteld-storage-0 -- otelctl"
    # With another node draining, too few would remain.
    run(f"{otelctl} node drain oteld-storage-2 --no-wait")
    expect_failure(f"{UPGRADE} --set storage.replicas=3,storage.allowScaleDown=true", "pre-upgrade")
    assert "out of service" in run(f"{KUBECTL} logs job/oteld-drain --all-containers --ignore-errors")
    run(f"{otelctl} node activate oteld-storage-2; {otelctl} node activate oteld-storage-4; {otelctl} shards rebalance")
    wait_until_healthy(storage=5)
    assert before == pod_ids()


def storage_scales_down_without_restarts():
    before = pod_ids()
    follow("Remove storage nodes")
    wait_until_healthy()
    assert before > pod_ids()


def fronts_scale_up_and_down():
    follow("Scale the fronts")
    wait_until_healthy(fronts=4)
    run(f"{UPGRADE} --set front.autoscaling.minReplicas=2,front.autoscaling.maxReplicas=2")
    wait_until_healthy()


def evictions_take_one_storage_pod():
    def eviction(pod):
        body = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}})
        return f"kubectl create --raw /api/v1/namespaces/telemetry/pods/{pod}/eviction -f - <<<'{body}'"

    run(f"kubectl cordon {kubelet.NODE}")
    run(eviction("oteld-storage-1"))
    wait_for("the evicted pod to stop", lambda: get("pod oteld-storage-1")["status"]["phase"] == "Pending")
    expect_failure(eviction("oteld-storage-2"), "disruption budget")
    run(f"kubectl uncordon {kubelet.NODE}")
    wait_until_healthy()


def an_invalid_configuration_stops_the_rollout():
    before = pod_ids()
    run(f"{UPGRADE} --set config.query.misspelled=1")
    wait_for("the error", lambda: "misspelled" in run(f"{KUBECTL} logs oteld-storage-2"))
    expect_failure("helm -n telemetry test oteld --logs", "DEGRADED")
    run("helm -n telemetry rollback oteld")
    wait_until_healthy()
    assert len(before - pod_ids()) == 1


def the_service_monitor_can_scrape_every_pod():
    def secret(reference):
        return base64.b64decode(get(f"secret {reference['name']}")["data"][reference["key"]]).decode()

    follow("Monitoring")
    monitor = get("servicemonitor oteld")["spec"]
    (scrape,) = monitor["endpoints"]
    tls, token = scrape["tlsConfig"], secret(scrape["authorization"]["credentials"])
    selector = ",".join(f"{key}={value}" for key, value in monitor["selector"]["matchLabels"].items())
    scraped = []
    for group in get(f"endpointslices -l {selector}"):
        (port,) = (port["port"] for port in group["ports"] if port["name"] == scrape["port"])
        for target in group["endpoints"]:
            node = Endpoint(target["addresses"][0], tls["serverName"], secret(tls["ca"]["secret"]), token)
            status, body = node.request(port, scrape["path"])
            assert status == 200 and "oteld_" in body, body
            scraped.append(target["targetRef"]["uid"])
    assert sorted(scraped) == sorted(pod_ids())


def running_pods_load_a_renewed_certificate():
    def served(pod):
        with endpoint("", pod["status"]["podIP"]).connect(8081) as connection:
            return connection.getpeercert(binary_form=True)

    running = pods()
    previous = served(running[0])
    follow("Renew the certificate")
    renewed = ssl.PEM_cert_to_DER_cert(Path("secrets/oteld/tls.crt").read_text())
    assert renewed != previous
    wait_for("the new certificate", lambda: all(served(pod) == renewed for pod in running))
    wait_until_healthy()


def reinstall():
    follow("Uninstall")
    wait_for("the pods to stop", lambda: not pods())
    run(guide_blocks("kubernetes", "Install")[1])
    wait_until_healthy()
    follow("Check the cluster")


def storage_pods_receive_the_bucket_settings():
    """No bucket is reachable here; node/tests/clients tests tiering."""
    os.environ.update(AWS_ACCESS_KEY_ID="test-id", AWS_SECRET_ACCESS_KEY="test-key")
    follow("Object storage")
    find_node = "grep -lsz ^AWS_ACCESS_KEY_ID=test-id $(pgrep -x oteld | sed 's|.*|/proc/&/environ|') | head -1"
    process = Path(wait_for("a node with the credentials", lambda: run(find_node))).parent
    assert "s3://telemetry/oteld" in (process / "root/etc/oteld/config/oteld.yaml").read_text()
    wait_for("readiness", lambda: attempt(f"{KUBECTL} exec oteld-storage-2 -- oteld health").returncode == 0)


def storage_spreads_over_zones_and_machines():
    """Uses machines without a kubelet. Zone c has only one, so the sixth pod has no valid place."""
    for name in ["a1", "a2", "a3", "a4", "b1", "b2", "c1"]:
        labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": name[0], "pool": "simulated"}
        node = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": labels}}
        node["status"] = {"capacity": {"cpu": "8", "memory": "32Gi", "pods": "10"}}
        run(f"kubectl create -f -; kubectl taint node {name} node.kubernetes.io/not-ready-", json.dumps(node))
        kubelet.create_volumes(name, 2)
    run(f"""helm -n zones install oteld docker/helm/oteld --create-namespace --set image.repository={IMAGE} \
        --set tls.enabled=false,auth.enabled=false,storage.replicas=6,storage.zoneSpread=required \
        --set storage.nodeSelector.pool=simulated,front.nodeSelector.pool=simulated""")

    def is_spread():
        conditions = "{.items[*].status.conditions[*].reason}"
        zones = sorted(pod["spec"].get("nodeName", "-")[0] for pod in pods("storage", "zones"))
        assert zones == ["-", "a", "a", "b", "b", "c"], zones
        return "Unschedulable" in run(f"kubectl -n zones get pods -o 'jsonpath={conditions}'")

    wait_for("the placement", is_spread)


def follow_guide():
    step("install")
    install()
    token = Path("secrets/shop.token").read_text()
    sender = Sender(endpoint(token))
    sender.start()
    for check in [
        an_upgrade_replaces_every_pod,
        storage_scales_up_without_restarts,
        a_failed_drain_stops_no_pod,
        storage_scales_down_without_restarts,
        fronts_scale_up_and_down,
        evictions_take_one_storage_pod,
        an_invalid_configuration_stops_the_rollout,
        the_service_monitor_can_scrape_every_pod,
        running_pods_load_a_renewed_certificate,
    ]:
        step(check.__name__.replace("_", " "))
        check()
        sender.check_accepted()
    sender.stop()
    sender.check_stored()
    run(f"{KUBECTL} exec oteld-storage-0 -- otelctl shards compare --timeout 5m")
    step(f"all {sender.records} records are stored once; the slowest write took {sender.slowest_seconds:.1f} s")
    step("a reinstallation keeps the data")
    reinstall()
    sender.endpoint = endpoint(token)
    sender.check_stored()


def main():
    require_sandbox()
    os.mkdir("/var/lib/test")
    os.chdir("/var/lib/test")
    os.symlink(ROOT / "docker", "docker")
    with Servers("/var/log") as servers:
        step("start Kubernetes")
        api_server.start(servers)
        kubelet.start(servers)
        # Both tags have the same binaries; node/tests/cluster tests upgrades between versions.
        version = run("oteld --version").split()[1]
        kubelet.import_oteld([f"{IMAGE}:{version}", UPGRADED_IMAGE])
        kubelet.create_volumes(kubelet.NODE, 5)
        try:
            follow_guide()
            step("storage pods receive the bucket settings")
            storage_pods_receive_the_bucket_settings()
            step("storage spreads over zones and machines")
            storage_spreads_over_zones_and_machines()
        except Exception:
            print(attempt("kubectl get pods -A -o wide; kubectl events -A | tee /var/log/events.log | tail -20").stdout)
            raise
    step("passed")


if __name__ == "__main__":
    main()
