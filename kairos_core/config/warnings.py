"""Warnings for `Config.warnings`: settings that are valid, but probably a mistake."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from difflib import get_close_matches

from kairos_core.config.cidr_overlap import overlap_warnings
from kairos_core.config.database_url import databases_in, problem_of
from kairos_core.config.sections import P2P, CloudConfig
from kairos_core.config.values import DEFAULT_TUNNEL
from kairos_core.yaml.tree import YamlNode

REFERENCE_TUNNEL = "edgevpn0"

_KUBERNETES = ("k3s", "k3s-agent", "k0s", "k0s-worker")
"""Blocks that start a standalone Kubernetes if they are enabled and there is no `p2p` network."""

ENGINE_BLOCKS = {"k3s": ("k3s", "k3s-agent"), "k0s": ("k0s", "k0s-worker"), "kubeadm": ("kubeadm",)}
"""The blocks that each first-party engine reads. k3s is the default engine."""

_DISABLE = re.compile(r"(?<!\S)--disable[= ]([\w,.-]+)", re.ASCII)
_COMPONENTS = ("coredns", "servicelb", "traefik", "local-storage", "metrics-server", "runtimes", "ccm")
"""The names that k3s' flag --disable knows. Source: k3s, pkg/cli/cmds/stage.go."""
_WITH_OWN_FLAG = ("cloud-controller", "helm-controller", "kube-proxy", "network-policy")
_NODE_NAME = re.compile(r"""--node-name[= ]++["']?([^\s"']++)""")
_INVALID_NAME = re.compile(r"[^A-Za-z0-9.-]|^[.-]|[.-]$|\.[.-]|-\.|^.{254}")
"""Matches a node name that Kubernetes rejects (RFC 1123). Upper case is allowed, since k3s converts it."""


def config_warnings(config: CloudConfig, root: YamlNode) -> Iterator[str]:
    """Yield a warning for each setting that has no effect or an unexpected one. `root` is the merged YAML tree."""
    if config.p2p is None and not wants_kubernetes(root):
        yield "there is no p2p block: this machine joins no network. Set p2p.network_token."
    databases = databases_in(lambda name: _value(root.at(tuple(name.split(".")))))
    yield from _databases(config, databases)
    if config.p2p is not None:
        yield from _control_plane(config.p2p, has_database=bool(databases))
        yield from _vpn(config.p2p, root)
        if config.p2p.dynamic_roles:  # a setting of upstream Kairos
            yield "p2p.dynamic_roles has no effect: a role stays with its node until `kairos role set` changes it."
    if config.kubevip.enable and config.kubevip.eip is None:
        yield "kubevip.enable is true, but there is no elastic IP: kube-vip stays off. Set kubevip.eip."
    if config.kubevip.manifest_sha256 and not config.kubevip.manifest_url:
        yield "kubevip.manifest_sha256 has no effect without kubevip.manifest_url."
    yield from overlap_warnings(config)
    yield from _tunnel(config, root)
    yield from _node_names(config)
    yield from _disabled_components(config)
    if config.k3s_agent.embedded_registry:
        yield "k3s-agent.embedded_registry has no effect: servers share images. Set k3s.embedded_registry."


def wants_kubernetes(root: YamlNode) -> bool:
    """Return True if a k3s or k0s block is enabled."""
    return any(_enabled(root, block) is True for block in _KUBERNETES)


def unused_engine_warnings(config: CloudConfig, root: YamlNode, sections: Collection[str]) -> Iterator[str]:
    """Warn about blocks for a Kubernetes engine that this node does not run. `sections` are the plugins' blocks."""
    installed = [engine for engine in ENGINE_BLOCKS if engine in sections]
    if config.p2p is None:
        enabled = [engine for engine in installed if any(_enabled(root, block) for block in ENGINE_BLOCKS[engine])]
        if len(enabled) > 1:
            yield f"{' and '.join(enabled)} are both enabled, but a machine runs only one of them. Disable one."
        return
    used = config.p2p.plugins.engine or ("k3s" if "k3s" in installed else None)
    for engine in installed if used is not None else ():
        for block in ENGINE_BLOCKS[engine] if engine != used else ():
            node = root.at((block,))
            if node is not None and node.children and _enabled(root, block) is not False:
                yield (
                    f"{node.mark}: the {block} block has no effect, because the engine is {used}. Remove it, or "
                    f"set p2p.plugins.engine: {engine} on all machines before the cluster is created."
                )


def _enabled(root: YamlNode, block: str) -> object:
    node = root.at((block, "enabled"))
    return None if node is None else node.value


def _value(node: YamlNode | None) -> object:
    return None if node is None else node.plain()


def _databases(config: CloudConfig, urls: Mapping[str, str]) -> Iterator[str]:
    """Warn of the URLs of external databases that cannot work. A warning never quotes one, because of its password."""
    for name, url in urls.items():
        if problem := problem_of(url):
            yield f"{name} {problem}."
    if len(set(urls.values())) > 1:
        yield f"{' and '.join(urls)} name different databases or passwords, and only one of them counts. Keep one."
    if config.p2p is not None and config.p2p.auto.ha.external_db and config.p2p.plugins.engine == "kubeadm":
        yield "p2p.auto.ha.external_db is set, but the engine kubeadm supports no external database. Use k3s or k0s."


def _control_plane(p2p: P2P, *, has_database: bool) -> Iterator[str]:
    ha = p2p.auto.ha
    if not p2p.auto.enabled and ha.enabled:
        yield "p2p.auto.ha has no effect, because p2p.auto.enable is false."
        return
    if ha.enable is False and ha.master_nodes:
        yield "p2p.auto.ha.master_nodes has no effect, because p2p.auto.ha.enable is false."
    if ha.enable and ha.master_nodes is None:
        yield (
            "p2p.auto.ha.enable is true without p2p.auto.ha.master_nodes: there will be one master. "
            "Set master_nodes to the number of additional ones, for example 2."
        )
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


def _tunnel(config: CloudConfig, root: YamlNode) -> Iterator[str]:
    """Warn about settings that use EdgeVPN's interface name when the tunnel has a different name."""
    written = root.at(("p2p", "vpn", "interface"))
    ours = str(written.value) if written is not None and written.value else DEFAULT_TUNNEL
    if ours == REFERENCE_TUNNEL:
        return
    blocks = {"k3s.args": config.k3s.args, "k3s-agent.args": config.k3s_agent.args}
    places = [name for name, arguments in blocks.items() if any(REFERENCE_TUNNEL in text for text in arguments)]
    for name in (*places, *(["kubevip.interface"] if config.kubevip.interface == REFERENCE_TUNNEL else [])):
        yield (
            f"{name}: {REFERENCE_TUNNEL} is EdgeVPN's interface name, but this VPN uses {ours}. Use that name, or "
            "remove the setting: Kairos sets the interface automatically."
        )


def _disabled_components(config: CloudConfig) -> Iterator[str]:
    """Warn of a name that resembles one of k3s' own. k3s accepts any name, since users may add manifests."""
    for value in _DISABLE.findall(" ".join(config.k3s.args)):
        for name in value.split(","):
            if name in _WITH_OWN_FLAG:
                advice = f"Did you mean --disable-{name}?"
            elif name in _COMPONENTS or name.rpartition("-")[0] in _COMPONENTS:  # such as traefik-config
                continue
            elif similar := get_close_matches(name.lower(), _COMPONENTS, n=1, cutoff=0.7):
                advice = f"Did you mean {similar[0]}?"
            else:
                continue
            yield f"k3s.args: --disable={name[:64]} has no effect, unless you have a manifest of that name. {advice}"


def _node_names(config: CloudConfig) -> Iterator[str]:
    for block, arguments in (("k3s.args", config.k3s.args), ("k3s-agent.args", config.k3s_agent.args)):
        for name in filter(_INVALID_NAME.search, _NODE_NAME.findall(" ".join(arguments))):
            yield (
                f"{block}: {name[:64]!r} is not a valid Kubernetes node name: use letters, digits, - and . only, with "
                "a letter or digit at both ends. Change or remove --node-name."
            )
