"""Finds the settings that have a valid value, but cannot work, for `Config.mistakes`."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from difflib import get_close_matches

from kairos_core.config.cidr_overlap import overlap_warnings
from kairos_core.config.database_url import problem_of
from kairos_core.config.k3s_files import flag_values, k3s_file_mistakes
from kairos_core.config.sections import CloudConfig
from kairos_core.config.values import DEFAULT_TUNNEL
from kairos_core.config.warnings import ENGINE_BLOCKS, PLACEHOLDER, databases_of, enabled_in
from kairos_core.model import Role
from kairos_core.yaml.tree import YamlNode

REFERENCE_TUNNEL = "edgevpn0"

_DISABLE = re.compile(r"(?<!\S)--disable[= ]([\w,.-]+)", re.ASCII)
_COMPONENTS = (
    *("ccm", "coredns", "gateway-api-crd", "local-storage"),
    *("metrics-server", "runtimes", "servicelb", "traefik"),
)
"""Names for k3s' flag --disable, only to find misspellings. Source: k3s, pkg/cli/cmds/stage.go."""
_WITH_OWN_FLAG = ("cloud-controller", "helm-controller", "kube-proxy", "network-policy")
_NODE_NAME = re.compile(r"""--node-name[= ]++["']?([^\s"']++)""")
_INVALID_NAME = re.compile(r"[^A-Za-z0-9.-]|^[.-]|[.-]$|\.[.-]|-\.|^.{254}")
"""Matches a node name that Kubernetes rejects (RFC 1123). Upper case is allowed, since k3s converts it."""


def config_mistakes(config: CloudConfig, root: YamlNode) -> Iterator[str]:
    """Yield a sentence for each setting that cannot work. `root` is the merged YAML tree."""
    yield from _databases(config, databases_of(root))
    auto = config.p2p.auto if config.p2p is not None else None
    if auto and auto.enabled and auto.ha.enable and auto.ha.master_nodes is None:
        yield (
            "p2p.auto.ha.enable is true without p2p.auto.ha.master_nodes, which gives only one master. "
            "Set master_nodes to the number of additional ones, for example 2."
        )
    if config.kubevip.enable and config.kubevip.eip is None:
        yield "kubevip.enable is true, but there is no elastic IP: kube-vip stays off. Set kubevip.eip."
    if config.kubevip.manifest_sha256 and not config.kubevip.manifest_url:
        yield "kubevip.manifest_sha256 has no effect without kubevip.manifest_url."
    yield from overlap_warnings(config)
    yield from _tunnel(config, root)
    yield from _node_names(config)
    yield from _disabled_components(config)
    yield from _load_balancers(config)
    yield from k3s_file_mistakes(config, root)
    if config.p2p and any(each.path == "/etc/hosts" for each in config.p2p.files):
        yield "p2p.files: /etc/hosts is edited by Kairos and other programs, which would undo that. Remove the entry."


def unused_engines(config: CloudConfig, root: YamlNode, sections: Collection[str]) -> Iterator[str]:
    """Yield the blocks for a Kubernetes engine that this node does not run. `sections` are the plugins' blocks."""
    installed = [engine for engine in ENGINE_BLOCKS if engine in sections]
    if config.p2p is None:
        enabled = [engine for engine in installed if any(enabled_in(root, block) for block in ENGINE_BLOCKS[engine])]
        if len(enabled) > 1:
            yield f"{' and '.join(enabled)} are both enabled, but a machine runs only one of them. Disable one."
        return
    used = config.p2p.plugins.engine or ("k3s" if "k3s" in installed else None)
    for engine in installed if used is not None else ():
        for block in ENGINE_BLOCKS[engine] if engine != used else ():
            node = root.at((block,))
            if node is not None and node.children and enabled_in(root, block) is not False:
                yield (
                    f"{node.mark}: the {block} block has no effect, because the engine is {used}. Remove it, or "
                    f"set p2p.plugins.engine: {engine} on all machines before the cluster is created."
                )


def _databases(config: CloudConfig, urls: Mapping[str, str]) -> Iterator[str]:
    """Yield the URLs of external databases that cannot work. A message never quotes one, because of its password."""
    for name, url in urls.items():
        if url != PLACEHOLDER and (problem := problem_of(url)):
            yield f"{name} {problem}."
    if len(set(urls.values())) > 1:
        yield f"{' and '.join(urls)} name different databases or passwords, and only one of them counts. Keep one."
    if config.p2p is not None and config.p2p.auto.ha.external_db and config.p2p.plugins.engine == "kubeadm":
        yield "p2p.auto.ha.external_db is set, but the engine kubeadm supports no external database. Use k3s or k0s."


def _tunnel(config: CloudConfig, root: YamlNode) -> Iterator[str]:
    """Yield the settings that use EdgeVPN's interface name when the tunnel has a different name."""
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
    """Yield each name that resembles one of k3s' own. k3s accepts any name, since users may add manifests."""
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
            yield f"k3s.args: --disable={name[:64]} names no component of k3s. {advice}"


def _load_balancers(config: CloudConfig) -> Iterator[str]:
    """kube-vip would announce the nodes' own addresses, which ServiceLB gives to each Service."""
    p2p = config.p2p
    if p2p is None or p2p.plugins.engine not in (None, "k3s") or p2p.role in (Role.WORKER, Role.NONE):
        return
    values = (value for key, value in config.kubevip.config.items() if key.lower() in ("enableservices", "svc_enable"))
    has_services = config.kubevip.enabled and any(str(value).lower() in ("true", "t", "1") for value in values)
    if has_services and "servicelb" not in flag_values(config.k3s.args, "disable"):
        yield (
            "kubevip.config.enableServices is true while k3s' ServiceLB is on, so one node would take the addresses "
            "of the others. Add --disable=servicelb to k3s.args."
        )


def _node_names(config: CloudConfig) -> Iterator[str]:
    for block, arguments in (("k3s.args", config.k3s.args), ("k3s-agent.args", config.k3s_agent.args)):
        for name in filter(_INVALID_NAME.search, _NODE_NAME.findall(" ".join(arguments))):
            yield (
                f"{block}: {name[:64]!r} is not a valid Kubernetes node name: use letters, digits, - and . only, with "
                "a letter or digit at both ends. Change or remove --node-name."
            )
