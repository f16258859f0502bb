"""Builds kubeadm's configuration, and the objects that masters keep in the cluster. No I/O.

Source: kubernetes.io, reference/config-api/kubeadm-config.v1beta4 (Kubernetes 1.31 and later).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kairos_core import API_PORT, Address, NodePlan, Role
from kairos_engine_kubeadm.settings import KubeadmSettings
from kairos_engine_kubeadm.tokens import JoinSecrets
from kairos_sdk.engine.leader_election import CONTROLLER_LEASE
from kairos_sdk.engine.manifests import format_manifest

API_ADDRESS = Address("169.254.64.43", API_PORT)
"""The control plane endpoint. kubeadm accepts only one, so it is a local address that each node maps to a master."""

_KUBEADM = "kubeadm.k8s.io/v1beta4"
_RBAC = "rbac.authorization.k8s.io"


def init_config(plan: NodePlan, settings: KubeadmSettings, secrets: JoinSecrets, version: str) -> str:
    """Return the configuration for `kubeadm init`. It includes `version`, so kubeadm does not look one up online."""
    tokens = (secrets.bootstrap_token, secrets.worker_bootstrap_token(plan.revocations))
    init = _node(plan, settings, "InitConfiguration") | _control_plane(plan, secrets)
    init["bootstrapTokens"] = [{"token": token, "ttl": "0s"} for token in tokens]
    ours: dict[str, Any] = {
        "apiVersion": _KUBEADM,
        "kind": "ClusterConfiguration",
        "kubernetesVersion": version,
        "controlPlaneEndpoint": str(API_ADDRESS),
        "apiServer": {"certSANs": list(certificate_names(plan))},
        "networking": {"podSubnet": settings.pod_range},
    }
    if plan.role is not Role.MASTER and "leader-elect" not in str(settings.cluster.get("controllerManager")):
        ours["controllerManager"] = {"extraArgs": [{"name": k, "value": v} for k, v in CONTROLLER_LEASE.items()]}
    proxy = {"apiVersion": "kubeproxy.config.k8s.io/v1alpha1", "kind": "KubeProxyConfiguration", "mode": "nftables"}
    cluster = _merge(ours, settings.cluster)
    proxy_config = _merge(proxy, settings.proxy)
    if proxy_config["mode"] == "nftables":
        # This mode opens NodePorts only on the node's own address, which is in the VPN. k3s and k0s open them on all.
        # Source: kubernetes.io, reference/networking/virtual-ips, "Migrating from iptables mode to nftables".
        proxy_config.setdefault("nodePortAddresses", ["0.0.0.0/0", "::/0"])
    return format_manifest([init, cluster, kubelet_config(settings), proxy_config])


def kubelet_config(settings: KubeadmSettings) -> Any:
    """Return the KubeletConfiguration with the user's keys."""
    return _merge({"apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration"}, settings.kubelet)


def join_config(plan: NodePlan, settings: KubeadmSettings, secrets: JoinSecrets) -> str:
    """Return the configuration for `kubeadm join`."""
    discovery: dict[str, Any] = {"apiServerEndpoint": str(API_ADDRESS), "token": secrets.bootstrap_token}
    if secrets.ca_hash:
        discovery["caCertHashes"] = [f"sha256:{secrets.ca_hash}"]
    else:
        # A first master that has lost everything. The cluster still proves itself by a signature with the bootstrap
        # token, which only masters know.
        discovery["unsafeSkipCAVerification"] = True
    join = _node(plan, settings, "JoinConfiguration") | {"discovery": {"bootstrapToken": discovery}}
    timeouts: dict[str, Any] = {"discovery": "30s"}  # the next attempt may use another master
    join["timeouts"] = timeouts
    if plan.role.is_master:
        join["controlPlane"] = _control_plane(plan, secrets)
        # In this time the new etcd member must start and copy the data. kubeadm's two minutes fail on a busy machine.
        timeouts["etcdAPICall"] = "5m"
    return format_manifest([join])


def certificate_names(plan: NodePlan) -> tuple[str, ...]:
    """Return the extra subject alternative names for the API server certificates, beyond those that kubeadm adds."""
    names = ("localhost", "127.0.0.1", plan.attachment.endpoint, *plan.tls_names)
    return tuple(dict.fromkeys(name for name in names if name))


def cluster_objects(worker_token: str) -> str:
    """Return manifests for the workers' bootstrap token, and for the RBAC that lets nodes read all pod subnets."""
    token_id, token_secret = worker_token.split(".")
    secret = {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": token_secret_name(worker_token), "namespace": "kube-system"},
        "type": "bootstrap.kubernetes.io/token",
        "stringData": {
            "token-id": token_id,
            "token-secret": token_secret,
            "usage-bootstrap-signing": "true",
            "usage-bootstrap-authentication": "true",
            "auth-extra-groups": "system:bootstrappers:kubeadm:default-node-token",
        },
    }
    name = "kairos:pod-routes"
    common = {"apiVersion": f"{_RBAC}/v1", "metadata": {"name": name}}
    role = {"kind": "ClusterRole", "rules": [{"apiGroups": [""], "resources": ["nodes"], "verbs": ["list", "watch"]}]}
    binding = {
        "kind": "ClusterRoleBinding",
        "roleRef": {"apiGroup": _RBAC, "kind": "ClusterRole", "name": name},
        "subjects": [{"apiGroup": _RBAC, "kind": "Group", "name": "system:nodes"}],
    }
    return format_manifest([secret, common | role, common | binding])


def token_secret_name(bootstrap_token: str) -> str:
    """Return the name of the Secret that holds a bootstrap token."""
    return f"bootstrap-token-{bootstrap_token.partition('.')[0]}"


def _node(plan: NodePlan, settings: KubeadmSettings, kind: str) -> dict[str, Any]:
    # These two directories may hold kube-vip's static pod, and etcd data that was set aside.
    directories = ("/etc/kubernetes/manifests", settings.etcd_directory)
    ignored = [*(f"DirAvailable-{name.replace('/', '-')}" for name in directories), *settings.ignore_preflight_errors]
    registration = {
        "name": plan.node_name,
        "taints": [],  # masters run pods too, as with k3s
        "imagePullPolicy": settings.pull_policy,
        "ignorePreflightErrors": ignored,
    }
    patches = {"patches": {"directory": settings.patches}} if settings.patches else {}
    return {"apiVersion": _KUBEADM, "kind": kind, "nodeRegistration": registration, **patches}


def _control_plane(plan: NodePlan, secrets: JoinSecrets) -> dict[str, Any]:
    endpoint = {"advertiseAddress": plan.attachment.node_ip}
    return {"localAPIEndpoint": endpoint, "certificateKey": secrets.certificate_key}


def _merge(ours: Any, theirs: Any) -> Any:
    """Merge the user's values into Kairos' values: mappings are merged key by key, and lists are concatenated."""
    if isinstance(theirs, Mapping):
        base = ours if isinstance(ours, Mapping) else {}
        return {**base, **{key: _merge(base.get(key), value) for key, value in theirs.items()}}
    if isinstance(theirs, list | tuple):
        return [*(ours if isinstance(ours, list) else ()), *(_merge(None, item) for item in theirs)]
    return theirs
