"""The certificates of k3s, below its data directory.

At a start, a server replaces those that expire within 120 days (90 in older releases) and rewrites its kubeconfig,
and every node requests new ones for its kubelet. Source: pkg/daemons/control/deps/deps.go, pkg/agent/config/config.go.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from kairos_sdk.service.installed_files import Disk

_OF_SERVERS = (
    "server-ca client-ca request-header-ca etcd/server-ca etcd/peer-ca serving-kube-apiserver client-admin "
    "client-kube-apiserver client-controller client-scheduler client-auth-proxy "
    "etcd/client etcd/server-client etcd/peer-server-client"
)
_OF_NODES = "server-ca client-ca serving-kubelet client-kubelet client-kube-proxy"

CERTIFICATES = (
    *(f"server/tls/{name}.crt" for name in _OF_SERVERS.split()),
    *(f"agent/{name}.crt" for name in _OF_NODES.split()),
)


def etcd_client_files(server: Path) -> list[Path]:
    """Return where the CA, the client certificate and its key for etcd are, below k3s' directory `server`."""
    return [server / "tls/etcd" / name for name in ("server-ca.crt", "client.crt", "client.key")]


def etcd_credentials(disk: Disk) -> Sequence[Path] | None:
    """Return the CA, the client certificate and its key for this server's etcd, or None if it has none. Blocks."""
    server = disk.path(f"{disk.state().data_directory}/server")
    files = etcd_client_files(server)
    return files if (server / "db/etcd/member").exists() and files[1].exists() else None
