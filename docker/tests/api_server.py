"""Starts etcd and a Kubernetes API server in the current directory, and points kubectl and Helm at them."""

import json
import os
import secrets
from pathlib import Path

from harness import free_ports, run, wait_for

SERVICE_RANGE = "10.96.0.0/24"

# Without a schema: the Prometheus Operator's definition is not available as a package.
SERVICE_MONITOR_DEFINITION = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: servicemonitors.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  scope: Namespaced
  names: {kind: ServiceMonitor, plural: servicemonitors}
  versions:
    - name: v1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
"""


def start(servers):
    (client_port, peer_port, port), token = free_ports(3), secrets.token_hex(16)
    etcd = f"http://127.0.0.1:{client_port}"
    for name in [name for name in os.environ if name.startswith("HELM_")]:
        del os.environ[name]
    for name in ["KUBECONFIG", "KUBECACHEDIR", "HELM_CACHE_HOME", "HELM_CONFIG_HOME", "HELM_DATA_HOME"]:
        os.environ[name] = os.path.abspath(name.lower())
    Path("tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    run(f"""
        otelctl --secrets api cert init
        kubectl config set-cluster test --server https://127.0.0.1:{port} --certificate-authority api/ca.crt
        kubectl config set-credentials admin --token {token}
        kubectl config set-context test --cluster test --user admin
        kubectl config use-context test
        openssl genrsa -out accounts.key 2048""")
    servers.start("etcd", f"""etcd --data-dir etcd --unsafe-no-fsync --listen-peer-urls http://127.0.0.1:{peer_port}
        --listen-client-urls {etcd} --advertise-client-urls {etcd}""")
    # The watch cache needs progress notifications that this version of etcd does not send reliably.
    servers.start("apiserver", f"""kube-apiserver --etcd-servers {etcd} --bind-address 127.0.0.1 --secure-port {port}
        --advertise-address 127.0.0.1 --endpoint-reconciler-type none --service-cluster-ip-range {SERVICE_RANGE}
        --tls-cert-file api/localhost/tls.crt --tls-private-key-file api/localhost/tls.key --watch-cache=false
        --token-auth-file tokens.csv --authorization-mode RBAC --service-account-issuer https://localhost
        --service-account-key-file accounts.key --service-account-signing-key-file accounts.key
        --kubelet-preferred-address-types InternalIP --feature-gates PodTopologyLabelsAdmission=true""")
    wait_for("the API server", lambda: run("kubectl get --raw /readyz"))
    run("kubectl create -f -", SERVICE_MONITOR_DEFINITION)
    wait_for("the ServiceMonitor type", lambda: run("kubectl get servicemonitors -o json"))


def get(what, namespace="telemetry"):
    """Returns an object, or the items of a list."""
    found = json.loads(run(f"kubectl -n {namespace} get {what} -o json"))
    return found.get("items", found)
