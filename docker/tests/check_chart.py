"""Checks that an API server and oteld accept the chart's output, and that the chart rejects harmful values."""

import base64
import json
import os
import re
import shlex
import tempfile
from pathlib import Path

import alertmanager
import api_server
from api_server import get
from harness import ROOT, Servers, expect_failure, run, step

CHART = "docker/helm/oteld"
# Helm's own dry run misses unknown fields and selectors that do not match. Pod Security violations are warnings.
VALIDATE = "kubectl create --dry-run=server --validate=strict --warnings-as-errors -f -"

SCHEMA_VIOLATIONS = """
    replicas=3 storage.replica=3 storage.replicas=0 storage.replicas=three storage.persistence.size=50GB
    storage.zoneSpread=always cluster.metaMembers=2 cluster.shards=48 cluster.replicationFactor=8 tls.enabled=no
    objectStore.url=bucket objectStore.tierAfter=2 config.querry.timeout=1m service.type=Ingress
    alertmanager.webhookUrl=example.com alertmanager.replicas=2""".split()

CONFLICTS = {
    "image.repository=": "image.repository is required",
    "tls.secretName=": "tls.secretName is required",
    "auth.secretName=": "auth.secretName is required",
    "serviceMonitor.enabled=true": "tokenSecretName is required",
    "cluster.metaMembers=5": "at least cluster.metaMembers",
    "cluster.replicationFactor=4": "at least cluster.replicationFactor",
    "front.autoscaling.minReplicas=7": "must not exceed",
    "front.resources.limits.memory=256M": "at least 256Mi",
    "storage.resources.limits.memory=1.5Gi": "exceeds the limit",
    "config.tls.client_ca_file=/ca.crt": "is not supported",
    "config.listen.query=:80": "the chart manages this key",
    "config.node.name=a": "the chart manages this key",
    "alertmanager.enabled=true": "needs a receiver",
    "alertmanager.enabled=true,alertmanager.secretName=a,alertmanager.webhookUrl=http://a": "exactly one of",
    "alertmanager.enabled=true,alertmanager.secretName=a,config.rules.alertmanagers={http://a}": "the chart manages",
    f"fullnameOverride={'a' * 45}": "at most 44",
}


def helm(command, values="secure"):
    """Returns a command for the release of a value set, which has a namespace of the same name."""
    return f"helm -n {values} {command} test {CHART} -f docker/tests/values/{values}.yaml"


def check_installation(values):
    run(f"""
        helm lint --strict {CHART} -f docker/tests/values/{values}.yaml
        kubectl create namespace {values}
        kubectl label namespace {values} pod-security.kubernetes.io/{{enforce,warn}}=restricted
        kubectl -n {values} create serviceaccount default
        {helm("template --skip-tests", values)} | {VALIDATE}
        {helm("install", values)}
        helm -n {values} get hooks test | {VALIDATE}""")
    storage, *deployments = get("statefulsets,deployments", values)
    assert len(deployments) == (2 if values == "alertmanager" else 1), deployments
    (config,) = get("configmaps", values)
    # The API server validates a StatefulSet's volume mounts only in its pods.
    storage["spec"]["template"]["spec"]["volumes"].append({"name": "data", "emptyDir": {}})
    templates = {}
    for workload in [storage, *deployments]:
        pod = {"apiVersion": "v1", "kind": "Pod", **workload["spec"]["template"]}
        pod["metadata"].update(name=workload["metadata"]["name"] + "-0", namespace=values)
        run(VALIDATE, json.dumps(pod))
        templates[workload["metadata"]["labels"]["app.kubernetes.io/component"]] = pod
    for component in ["storage", "front"]:
        check_configuration(templates[component], config["data"]["oteld.yaml"])
    for item in get("services,poddisruptionbudgets", values):
        check_selector(item, templates)
    for autoscaler in get("horizontalpodautoscalers", values):
        resources = [metric["resource"]["name"] for metric in autoscaler["spec"]["metrics"]]
        assert resources == ["cpu", "memory"], resources


def check_configuration(pod, config):
    """Runs a pod's command with its variables and `--check`."""
    (container,) = pod["spec"]["containers"]
    fields, variables = {"metadata.name": pod["metadata"]["name"], "status.podIP": "10.0.0.1"}, {}
    for entry in container["env"]:
        value = entry.get("value") or fields.get(entry["valueFrom"]["fieldRef"]["fieldPath"], "")
        variables[entry["name"]] = re.sub(r"\$\((\w+)\)", lambda match: variables[match[1]], value)
    Path("mounts/config/oteld.yaml").write_text(config.replace("/etc/oteld", "mounts"))
    command = ["env", *(f"{name}={value}" for name, value in variables.items()), *container["command"], "--check"]
    run(shlex.join(command).replace("/etc/oteld", "mounts"))


def check_selector(item, templates):
    selector = item["spec"]["selector"].get("matchLabels", item["spec"]["selector"])
    selected = [name for name, pod in templates.items() if selector.items() <= pod["metadata"]["labels"].items()]
    assert selected == [item["metadata"]["labels"]["app.kubernetes.io/component"]], item
    ports = {port["name"] for port in templates[selected[0]]["spec"]["containers"][0]["ports"]}
    assert {port["targetPort"] for port in item["spec"].get("ports", [])} <= ports, item


def the_validation_detects_mistakes():
    manifest = run(helm("template --skip-tests --set fullnameOverride=other"))
    expect_failure(VALIDATE, "unknown field", manifest.replace("readinessProbe", "readynessProbe"))
    expect_failure(VALIDATE, "PodSecurity", manifest.replace("RuntimeDefault", "Unconfined"))


def invalid_values_are_rejected():
    for setting, message in (dict.fromkeys(SCHEMA_VIOLATIONS, "specifications of the schema") | CONFLICTS).items():
        expect_failure(helm(f"template --set {setting}"), message)


def every_configuration_section_is_accepted():
    reference = (ROOT / "docs/configuration.md").read_text()
    sections = set(re.findall(r"^\| `(\w+)\.\w+` \| `OTELD_", reference, re.MULTILINE))
    accepted = set(json.loads(Path(CHART, "values.schema.json").read_text())["properties"]["config"]["properties"])
    assert sections == accepted, sections ^ accepted


def only_fronts_reach_alertmanager_by_its_service():
    component = "-l app.kubernetes.io/component="
    (service,) = get(f"services {component}alertmanager", "alertmanager")
    url = f"http://{service['metadata']['name']}.alertmanager.svc:{service['spec']['ports'][0]['port']}"
    config = get("configmaps", "alertmanager")[0]["data"]["oteld.yaml"]
    assert f"- {url}\n" in config and "external_url: https://localhost:8081" in config, config
    (policy,) = get("networkpolicies", "alertmanager")
    (front,) = get(f"deployments {component}front", "alertmanager")
    assert policy["spec"]["podSelector"] == {"matchLabels": service["spec"]["selector"]}, policy
    assert policy["spec"]["ingress"] == [{"from": [{"podSelector": front["spec"]["selector"]}]}], policy


def own_receivers_and_links_replace_the_defaults():
    settings = "alertmanager.webhookUrl=,alertmanager.secretName=paging,config.rules.external_url=https://example.org"
    manifest = run(helm(f"template --set {settings}", "alertmanager"))
    assert 'secretName: "paging"' in manifest and "kind: Secret" not in manifest, manifest
    assert re.findall(r"external_url: (.*)", manifest) == ["https://example.org"], manifest


def alertmanager_of_the_chart_notifies_its_webhook():
    deployment, secret = get("deployments,secrets -l app.kubernetes.io/component=alertmanager", "alertmanager")
    (container,) = deployment["spec"]["template"]["spec"]["containers"]
    alertmanager.check_delivery(container["args"], base64.b64decode(secret["data"]["alertmanager.yaml"]).decode())


def alertmanager_of_compose_notifies_its_webhook():
    arguments = re.findall(r"^ +- (--\S+)$", (ROOT / "cluster-alertmanager.yml").read_text(), re.MULTILINE)
    alertmanager.check_delivery(arguments, (ROOT / "docker/alertmanager/alertmanager.yaml").read_text())


def configuration_restarts_pods_but_scaling_does_not():
    def templates():
        return [workload["spec"]["template"] for workload in get("statefulsets,deployments", "secure")]

    before = templates()
    run(helm("upgrade --set storage.replicas=5"))
    assert templates() == before
    run(helm("upgrade --set storage.replicas=5,config.query.timeout=2m"))
    assert all(new != old for new, old in zip(templates(), before))


def harmful_upgrades_are_rejected():
    expect_failure(helm("upgrade"), "cannot lower storage.replicas from 5 to 3")
    expect_failure(helm("upgrade --set storage.replicas=5,cluster.metaMembers=5"), "cannot change cluster.metaMembers")
    (claim,) = get("statefulset test-oteld-storage", "secure")["spec"]["volumeClaimTemplates"]
    claim["metadata"]["name"] += "-test-oteld-storage-5"
    run("kubectl -n secure create -f -", json.dumps(claim))
    expect_failure(helm("upgrade --set storage.replicas=6"), "existing volume claim")


def scaling_down_waits_for_the_drain():
    upgrade = helm("upgrade --set storage.allowScaleDown=true")
    hooks = json.loads(run(f"{upgrade} --dry-run=server -o json"))["hooks"]
    run(VALIDATE, "\n---\n".join(hook["manifest"] for hook in hooks))
    # Without controllers, the drain never finishes.
    expect_failure(f"{upgrade} --timeout 1s", "pre-upgrade")
    assert get("statefulset test-oteld-storage", "secure")["spec"]["replicas"] == 5
    pod = get("job test-oteld-drain", "secure")["spec"]["template"]["spec"]
    commands = [" ".join(container["command"]) for container in pod["initContainers"] + pod["containers"]]
    assert commands[-2:] == [f"otelctl node drain test-oteld-storage-{ordinal}" for ordinal in (3, 4)], commands


def a_reinstallation_needs_every_volume():
    run("helm -n secure uninstall test")
    expect_failure(helm("install --set storage.replicas=5"), "cannot reinstall with fewer storage nodes")
    run(helm("install --set storage.replicas=6"))


def only_a_disabled_protection_opens_the_pods():
    assert "open: true" not in run(helm("template"))
    rendered = run(helm("template --set config.listen.hosts={oteld.example.com}", "minimal"))
    for expected in ["open: true", "- test-oteld.minimal.svc\n", "- oteld.example.com\n"]:
        assert expected in rendered, expected


def the_default_tag_is_the_version_of_oteld():
    version = run("oteld --version").split()[1]
    assert f'/oteld:{version}"' in run(helm("template")), f"set appVersion in {CHART}/Chart.yaml to {version}"


def main():
    with tempfile.TemporaryDirectory() as work, Servers(work) as servers:
        os.chdir(work)
        os.symlink(ROOT / "docker", "docker")
        run("otelctl --secrets mounts cert init tls; mkdir mounts/{auth,config}; mv mounts/admin.token mounts/auth")
        api_server.start(servers)
        for values in ["secure", "minimal", "full", "alertmanager"]:
            step(f"install with the {values} values")
            check_installation(values)
        for check in [
            the_validation_detects_mistakes,
            invalid_values_are_rejected,
            every_configuration_section_is_accepted,
            only_fronts_reach_alertmanager_by_its_service,
            own_receivers_and_links_replace_the_defaults,
            alertmanager_of_the_chart_notifies_its_webhook,
            alertmanager_of_compose_notifies_its_webhook,
            configuration_restarts_pods_but_scaling_does_not,
            harmful_upgrades_are_rejected,
            scaling_down_waits_for_the_drain,
            a_reinstallation_needs_every_volume,
            only_a_disabled_protection_opens_the_pods,
            the_default_tag_is_the_version_of_oteld,
        ]:
            step(check.__name__.replace("_", " "))
            check()
    step("passed")


if __name__ == "__main__":
    main()
