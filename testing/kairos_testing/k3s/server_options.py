"""Checks the options of a server, and derives its settings from them."""

from __future__ import annotations

import re
from pathlib import Path

from kairos_testing.k3s import running_version
from kairos_testing.k3s.datastore import prepare_database, uses_etcd
from kairos_testing.k3s.flags import Options
from kairos_testing.k3s.log import Fatal
from kairos_testing.k3s.store import Store

_WITHOUT_MASTER_ROLE = 34


def check(options: Options, directory: Path) -> None:
    """Raise Fatal for an invalid combination of flags."""
    joins = bool(options.value("server"))
    resets = options.is_set("cluster-reset")
    if resets and joins:
        raise Fatal(
            "Error: cannot perform cluster-reset while server URL is set - remove server from configuration before "
            "resetting"
        )
    if options.value("cluster-reset-restore-path") and not resets:
        raise Fatal("Error: invalid flag use; --cluster-reset required with --cluster-reset-restore-path")
    if (
        options.value("cluster-reset-restore-path")
        and not options.value("token")
        and not (directory / "token").exists()
    ):
        raise Fatal(f"Error: {directory / 'token'} does not exist, please pass --token to complete the restoration")
    mode = options.value("egress-selector-mode", "agent")
    if mode not in ("agent", "cluster", "pod", "disabled"):
        raise Fatal(f"Error: invalid egress-selector-mode {mode}")


def kind_of(options: Options, directory: Path) -> str:
    """Return the kind of datastore that a server uses: external, etcd or sqlite."""
    if options.value("datastore-endpoint"):
        return "external"
    return "etcd" if uses_etcd(options, directory) else "sqlite"


def roles_of(kind: str) -> tuple[str, ...]:
    """Return the roles in the labels of a server's node. k3s has dropped `master` in 1.34."""
    minor = re.match(r"v1\.(\d+)\.", running_version())
    etcd = ("etcd",) if kind == "etcd" else ()
    master = ("master",) if minor and int(minor[1]) < _WITHOUT_MASTER_ROLE else ()
    return ("control-plane", *etcd, *master)


def open_store(options: Options, directory: Path) -> Store:
    """Open the datastore that the options name. Raises Fatal."""
    endpoint = options.value("datastore-endpoint")
    if not endpoint:
        return Store(prepare_database(options, directory), shared=False)
    scheme, _, path = endpoint.partition("://")
    if scheme != "sqlite" or not path:
        driver = f"{scheme}://" if path else "this endpoint"
        raise Fatal(f"Error: starting kubernetes: the fake k3s has no driver for {driver}, only for sqlite://PATH")
    return Store(Path(path.partition("?")[0]), shared=True)


def agent_password(options: Options) -> str:
    """Return the separate agent token, if there is one."""
    file = options.value("agent-token-file")
    return Path(file).read_text().strip() if file else options.value("agent-token")


def grace_of(options: Options) -> float:
    """Return the seconds until a node without heartbeats is NotReady. The default is 10 (Kubernetes uses 50)."""
    text = options.component("kube-controller-manager-arg", "node-monitor-grace-period", "10s")
    return float(text.removesuffix("s"))
