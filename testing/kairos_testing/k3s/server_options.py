"""Checks the options of a server, and derives its settings from them."""

from __future__ import annotations

from pathlib import Path

from kairos_testing.k3s.datastore import ETCD, prepare_database
from kairos_testing.k3s.flags import Options
from kairos_testing.k3s.log import Fatal
from kairos_testing.k3s.store import Store


def check(options: Options) -> None:
    """Raise Fatal for an invalid combination of flags."""
    joins = bool(options.value("server"))
    resets = options.is_set("cluster-reset")
    if joins and options.is_set("cluster-init"):
        # Stricter than k3s, which silently joins: a plan with both flags contradicts itself.
        raise Fatal("invalid flag use; --cluster-init cannot be used with --server")
    if resets and joins:
        raise Fatal(
            "cannot perform cluster-reset while server URL is set - remove server from configuration before resetting"
        )
    if options.value("cluster-reset-restore-path") and not resets:
        raise Fatal("invalid flag use; --cluster-reset required with --cluster-reset-restore-path")
    mode = options.value("egress-selector-mode", "agent")
    if mode not in ("agent", "cluster", "pod", "disabled"):
        raise Fatal(f"invalid egress-selector-mode {mode}")


def kind_of(options: Options, directory: Path | None = None) -> str:
    """Return the kind of datastore that a server uses: external, etcd or sqlite.

    As in k3s, a server that already has etcd data uses etcd even without a flag.
    """
    if options.value("datastore-endpoint"):
        return "external"
    has_data = directory is not None and (directory / ETCD).exists()
    return "etcd" if has_data or options.is_set("cluster-init") or options.value("server") else "sqlite"


def open_store(options: Options, directory: Path) -> Store:
    """Open the datastore that the options name. Raises Fatal."""
    endpoint = options.value("datastore-endpoint")
    if not endpoint:
        return Store(prepare_database(options, directory), shared=False)
    scheme, _, path = endpoint.partition("://")
    if scheme != "sqlite" or not path:
        driver = f"{scheme}://" if path else "this endpoint"
        raise Fatal(f"starting kubernetes: the fake k3s has no driver for {driver}, only for sqlite://PATH")
    return Store(Path(path.partition("?")[0]), shared=True)


def agent_password(options: Options) -> str:
    """Return the separate agent token, if there is one."""
    file = options.value("agent-token-file")
    return Path(file).read_text().strip() if file else options.value("agent-token")


def grace_of(options: Options) -> float:
    """Return the seconds until a node without heartbeats is NotReady. The default is 10 (Kubernetes uses 50)."""
    text = options.component("kube-controller-manager-arg", "node-monitor-grace-period", "10s")
    return float(text.removesuffix("s"))
