"""Adds controllers, DNS, Services and one real node to the API server. It must run inside sandbox.sh."""

import hashlib
import json
import os
import platform
from pathlib import Path

from api_server import SERVICE_RANGE
from harness import BINARIES, TARGET, require_sandbox, run, wait_for

RUNTIME = TARGET / "tools/containerd"
NODE, NODE_IP, ZONE = "machine", "10.88.0.1", "zone-a"
PAUSE_IMAGE = "registry.example.com/pause:1"

KUBELET_CONFIG = f"""
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {{anonymous: {{enabled: true}}, webhook: {{enabled: false}}}}
authorization: {{mode: AlwaysAllow}}
cgroupDriver: cgroupfs
oomScoreAdj: 0
failSwapOn: false
makeIPTablesUtilChains: false
resolvConf: ""
clusterDNS: [{NODE_IP}]
clusterDomain: cluster.local
volumePluginDir: /var/lib/kubelet/volume-plugins
evictionHard: {{memory.available: 100Mi, nodefs.available: 100Mi}}
imageGCHighThresholdPercent: 100
syncFrequency: 20s
"""

CONTAINERD_CONFIG = f"""
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{PAUSE_IMAGE}"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {{bin_dir = "{RUNTIME}/usr/lib/cni", conf_dir = "/run/cni-config"}}
"""

# The usual 30 s of caching, so that peers resolve a restarted pod to its old address for a while.
COREFILE = """.:53 {
  kubernetes cluster.local {
    kubeconfig kubeconfig test
    ttl 30
  }
  cache 30
}
"""


def start(servers):
    require_sandbox()
    os.environ["PATH"] = f"{RUNTIME}/usr/bin:{RUNTIME}/usr/sbin:{os.environ['PATH']}"
    create_network()
    for name, text in [("kubelet.yaml", KUBELET_CONFIG), ("containerd.toml", CONTAINERD_CONFIG), ("Corefile", COREFILE)]:
        Path(name).write_text(text)
    servers.start("containerd", "containerd --config containerd.toml")
    wait_for("containerd", lambda: run("ctr version"))
    run(f"mkdir pause; cp $(find {RUNTIME} -type f -path '*bin/busybox') pause/sleep")
    import_image("pause", [PAUSE_IMAGE], ["/sleep", "100000"])
    common = "--kubeconfig kubeconfig --leader-elect=false --secure-port 0"
    # The lifecycle controller would taint the nodes of the placement test, which have no kubelet.
    servers.start("controllers", f"""kube-controller-manager {common} --controllers *,-node-lifecycle-controller
        --flex-volume-plugin-dir /var/lib/kubelet/volume-plugins""")
    servers.start("scheduler", f"kube-scheduler {common}")
    servers.start("kubelet", f"""kubelet --kubeconfig kubeconfig --config kubelet.yaml --node-ip {NODE_IP}
        --node-labels topology.kubernetes.io/zone={ZONE}""")
    wait_for("the node", lambda: run(f"kubectl wait --for condition=Ready node/{NODE}"))
    run(f"kubectl taint node {NODE} node.kubernetes.io/not-ready-")
    servers.start("proxy", f"""env LD_LIBRARY_PATH={RUNTIME}/usr/lib/{platform.machine()}-linux-gnu
        kube-proxy --kubeconfig kubeconfig --proxy-mode nftables --masquerade-all --oom-score-adj 0
        --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0""")
    servers.start("dns", "coredns -conf Corefile")


def create_network():
    # Without a fixed address, the bridge's MAC would change as pods come and go.
    run(f"""
        hostname {NODE}
        ip link add cni0 address 02:00:00:00:00:01 type bridge
        ip address add {NODE_IP}/24 dev cni0
        ip link set cni0 up
        ip route add {SERVICE_RANGE} dev cni0
        mkdir /run/cni-config""")
    addresses = {"type": "host-local", "subnet": "10.88.0.0/24", "routes": [{"dst": "0.0.0.0/0"}]}
    bridge = {"type": "bridge", "bridge": "cni0", "isGateway": True, "ipam": addresses}
    network = {"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]}
    Path("/run/cni-config/pods.conflist").write_text(json.dumps(network))


def import_image(directory, tags, entrypoint):
    """Imports a directory as an image, in the layout of `docker save`."""
    run(f"tar -C {directory} -cf layer.tar .")
    layer = "sha256:" + hashlib.sha256(Path("layer.tar").read_bytes()).hexdigest()
    Path("image.json").write_text(json.dumps({
        "os": "linux",
        "architecture": run("dpkg --print-architecture").strip(),
        "config": {"Entrypoint": entrypoint, "Env": ["PATH=/usr/local/bin"], "User": "65532:65532"},
        "rootfs": {"type": "layers", "diff_ids": [layer]},
    }))
    Path("manifest.json").write_text(json.dumps([{"Config": "image.json", "RepoTags": tags, "Layers": ["layer.tar"]}]))
    run("tar -cf image.tar manifest.json image.json layer.tar; ctr -n k8s.io images import image.tar")


def import_oteld(tags):
    """Imports an image with the binaries, their libraries and CA certificates, but no shell."""
    run(f"""
        install -D --strip -t image/usr/local/bin {BINARIES}/oteld {BINARIES}/otelctl
        cp -L --parents $(ldd image/usr/local/bin/* | grep -oP '\\s\\K/\\S+' | sort -u) /etc/ld.so.cache image
        cp -L --parents /etc/ssl/certs/ca-certificates.crt image""")
    import_image("image", tags, ["oteld"])


def create_volumes(node, count):
    """Creates local volumes of the default StorageClass."""
    manifests = ["""
        apiVersion: storage.k8s.io/v1
        kind: StorageClass
        metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
        provisioner: kubernetes.io/no-provisioner
        volumeBindingMode: WaitForFirstConsumer"""]
    for name in (f"{node}-{index}" for index in range(count)):
        os.makedirs(f"/var/lib/volumes/{name}")
        manifests.append(f"""
            apiVersion: v1
            kind: PersistentVolume
            metadata: {{name: {name}}}
            spec:
              storageClassName: local
              capacity: {{storage: 50Gi}}
              accessModes: [ReadWriteOnce]
              local: {{path: /var/lib/volumes/{name}}}
              nodeAffinity:
                required:
                  nodeSelectorTerms:
                    - matchExpressions: [{{key: kubernetes.io/hostname, operator: In, values: [{node}]}}]""")
    run("kubectl apply -f -", "\n---".join(manifests))
