"""The kinds of Kubernetes that a machine may already have, and the names by which each is recognized. No I/O."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Minimum:
    """The installed memory and the cores that an engine's manual requires for a role.

    Sources: "Requirements" of k3s, "System requirements" of k0s, and "Installing kubeadm" of Kubernetes.
    """

    memory_mb: int
    cores: int = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Distribution:
    """A kind of Kubernetes.

    `master_data` and `node_data` are files in its data directory that only a start creates. Directories would not do:
    users create them for manifests, images and disks, and a removal keeps the mount points.
    """

    name: str
    program: str
    subcommands: tuple[str, ...] = ()  # those that run a node, unlike `k3s kubectl`
    data_directories: tuple[str, ...]
    master_data: tuple[str, ...] = ()
    node_data: tuple[str, ...] = ()
    settings: str = ""  # the directory of its configuration, and of the variables that Kairos gives it
    removal: str = ""  # the command that removes it
    engine: str = ""  # the engine that sets it up, if Kairos has one
    services: tuple[str, ...] = ()  # the services of that engine, a master's first
    master_minimum: Minimum | None = None
    worker_minimum: Minimum | None = None


_RANCHER_MASTER = ("server/db/state.db", "server/db/etcd/member", "server/token")
_RANCHER_NODE = ("agent/kubelet.kubeconfig", "agent/client-kubelet.crt")

K3S = Distribution(
    name="k3s",
    program="k3s",
    subcommands=("server", "agent"),
    data_directories=("/var/lib/rancher/k3s",),
    master_data=_RANCHER_MASTER,
    node_data=_RANCHER_NODE,
    settings="/etc/rancher/k3s",
    engine="k3s",
    services=("k3s", "k3s-agent"),
    master_minimum=Minimum(memory_mb=2048, cores=2),
    worker_minimum=Minimum(memory_mb=512),
)

K0S = Distribution(
    name="k0s",
    program="k0s",
    subcommands=("controller", "server", "worker"),
    data_directories=("/var/lib/k0s",),
    master_data=("db/state.db", "etcd/member", "pki/admin.conf"),
    node_data=("kubelet.conf",),
    settings="/etc/k0s",
    removal="k0s stop; k0s reset",
    engine="k0s",
    services=("k0scontroller", "k0sworker"),
    master_minimum=Minimum(memory_mb=1024),
    worker_minimum=Minimum(memory_mb=512),
)

RKE2 = Distribution(
    name="RKE2",
    program="rke2",
    subcommands=("server", "agent"),
    data_directories=("/var/lib/rancher/rke2",),
    master_data=_RANCHER_MASTER,
    node_data=_RANCHER_NODE,
    settings="/etc/rancher/rke2",
    removal="rke2-uninstall.sh",
)

MICROK8S = Distribution(
    name="MicroK8s",
    program="kubelite",
    data_directories=("/var/snap/microk8s/current",),
    node_data=("credentials/kubelet.config",),
    removal="snap remove microk8s",
)

KUBELET = Distribution(
    name="kubelet",
    program="kubelet",
    data_directories=("/etc/kubernetes",),
    master_data=("manifests/kube-apiserver.yaml",),
    node_data=("kubelet.conf",),
    settings="/etc/kairos-kubeadm",
    removal="kubeadm reset",
    engine="kubeadm",
    services=("kubelet",),
    master_minimum=Minimum(memory_mb=2048, cores=2),
    worker_minimum=Minimum(memory_mb=2048),
)

DISTRIBUTIONS = (K3S, K0S, RKE2, MICROK8S, KUBELET)
"""The plain kubelet is last, because k0s and RKE2 start one too."""
