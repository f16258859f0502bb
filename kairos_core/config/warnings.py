"""Warns of settings that another setting turns off, and of upstream's that have no effect here. See also `mistakes`."""

from __future__ import annotations

from collections.abc import Iterator

from kairos_core.config.database_url import databases_in, problem_of
from kairos_core.config.sections import P2P, CloudConfig
from kairos_core.yaml.tree import YamlNode

_KUBERNETES = ("k3s", "k3s-agent", "k0s", "k0s-worker")
"""Blocks that start a standalone Kubernetes if they are enabled and there is no `p2p` network."""

ENGINE_BLOCKS = {"k3s": ("k3s", "k3s-agent"), "k0s": ("k0s", "k0s-worker"), "kubeadm": ("kubeadm",)}
"""The blocks that each first-party engine reads. k3s is the default engine."""

PLACEHOLDER = "external-db-string"
"""The value of `external_db` in upstream's example of all settings."""


def config_warnings(config: CloudConfig, root: YamlNode) -> Iterator[str]:
    """Yield a warning for each setting that has no effect or an unexpected one. `root` is the merged YAML tree."""
    if config.p2p is None and not wants_kubernetes(root):
        yield "there is no p2p block: this machine joins no network. Set p2p.network_token."
    databases = databases_of(root)
    yield from (f"{name} {problem_of(url)}." for name, url in databases.items() if url == PLACEHOLDER)
    if config.p2p is not None:
        is_left_out = root.at(("p2p", "auto", "ha", "external_db")) is not None  # a worker's file has an empty value
        yield from _control_plane(config.p2p, has_database=bool(databases) or is_left_out)
        yield from _vpn(config.p2p, root)
        if config.p2p.dynamic_roles:
            yield "p2p.dynamic_roles has no effect: a role stays with its node until `kairos role set` changes it."
    if config.k3s_agent.embedded_registry:
        yield "k3s-agent.embedded_registry has no effect: servers share images. Set k3s.embedded_registry."


def databases_of(root: YamlNode) -> dict[str, str]:
    """Return the URLs of external databases, by setting."""
    return databases_in(lambda name: node.plain() if (node := root.at(tuple(name.split(".")))) else None)


def wants_kubernetes(root: YamlNode) -> bool:
    """Return True if a k3s or k0s block is enabled."""
    return any(enabled_in(root, block) is True for block in _KUBERNETES)


def enabled_in(root: YamlNode, block: str) -> object:
    """Return the value of a block's key `enabled`, or None."""
    node = root.at((block, "enabled"))
    return None if node is None else node.value


def _control_plane(p2p: P2P, *, has_database: bool) -> Iterator[str]:
    ha = p2p.auto.ha
    if not p2p.auto.enabled and ha.enabled:
        yield "p2p.auto.ha has no effect, because p2p.auto.enable is false."
        return
    if ha.enable is False and ha.master_nodes:
        yield "p2p.auto.ha.master_nodes has no effect, because p2p.auto.ha.enable is false."
    masters = p2p.auto.ha_masters + 1
    if masters > 1 and masters % 2 == 0 and not has_database:
        yield (
            f"p2p.auto.ha.master_nodes: {masters - 1} gives {masters} masters; etcd tolerates no more failures "
            f"than with {masters - 1}. Use an even number of additional masters."
        )


def _vpn(p2p: P2P, root: YamlNode) -> Iterator[str]:
    written = root.at(("p2p", "vpn", "use"))
    if written is not None and written.value and not p2p.vpn.create:
        yield "p2p.vpn.use: true has no effect, because p2p.vpn.create is false."
    if p2p.vpn.firewall and not p2p.vpn.used:
        yield "p2p.vpn.firewall has no effect, because Kubernetes does not use the VPN. Remove it."
