"""The checks of `kairos doctor` on this machine. They work without an agent."""

from __future__ import annotations

import asyncio
import shutil
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from kairos_app.doctor.file_permissions import Document, public_documents, secrecy
from kairos_app.doctor.forwarding import examine_forwarding
from kairos_app.doctor.kairos_image import examine_image
from kairos_app.doctor.native_routing import examine_native_routing
from kairos_app.doctor.network_conflicts import examine_host_networks
from kairos_app.doctor.plugin_settings import PluginProblems, as_the_agent, plugin_problems
from kairos_app.doctor.reserved_ports import configured_ports, examine_reserved
from kairos_app.doctor.route_conflicts import examine_routes
from kairos_app.health.cluster_checks import SET_CLOCK, configuration_advice
from kairos_core.agent.assembly import make_engine
from kairos_core.agent.plan_preview import plans_of, possible_roles, preview_roles
from kairos_core.agent.state_directory import DEFAULT_STATE
from kairos_core.config import Config
from kairos_core.errors import ConfigError, KairosError, PluginError
from kairos_core.host.lan_addresses import LanAddress, attachment_of, is_linked, lan_addresses
from kairos_core.host.netlink import all_routes, interface_addresses
from kairos_core.interfaces import Engine
from kairos_core.model import Command, EngineState, Finding, NodePlan, Preview, Remedy, Role, Severity
from kairos_core.net.vpn_settings import USUAL_VPN_PORT
from kairos_core.registry.builtin_names import (
    USUAL_PORT,
    lan_metrics_port,
    overlay_port,
    overlay_settings,
    uses_multicast_dns,
)
from kairos_core.registry.configuration import parse_with_plugins
from kairos_core.registry.providers import Kind
from kairos_core.registry.registry import PluginRegistry, load_plugins
from kairos_core.registry.selection import selected_names
from kairos_core.runtime.node_ip import saved_node_ip
from kairos_core.system import is_root
from kairos_sdk.engine.os_version import examine_os_version
from kairos_sdk.firewall.guest_port import examine_guest_port
from kairos_sdk.firewall.iptables import read_all_rules
from kairos_sdk.firewall.open_cards import with_open_cards
from kairos_sdk.firewall.port_filter import port_filter_of
from kairos_sdk.firewall.required_ports import MDNS, examine_firewall, openings_of
from kairos_sdk.firewall.reserved_ports import node_addresses
from kairos_sdk.firewall.rule_checks import examine_closed
from kairos_sdk.firewall.rules import is_of_kairos
from kairos_sdk.host.kairos_os import is_kairos_os
from kairos_sdk.host.listening_ports import Port, check_ports
from kairos_sdk.host.nftables import find_nft
from kairos_sdk.host.ufw import read_ufw
from kairos_sdk.service.systemd import examine_drop_ins

BORN = 1735689600
"""2025-01-01 as Unix time. Kairos did not exist before that, so an earlier date means the clock was never set."""

MIN_FREE_BYTES = 1 << 30
"""Minimum free bytes on the disk for state, containers and images; below this, the kubelet evicts pods."""

AGENT = frozenset(("kairos", "kairos_app.cli", "kairos_core.cli"))
"""The names that identify an agent process in a command line."""


@dataclass(frozen=True, slots=True)
class MachineFacts:
    """The facts about this machine that the checks need; `ruleset` is None where the firewall could not be read."""

    lan: Sequence[LanAddress]
    unix_now: float
    is_root: bool
    ruleset: Sequence[Mapping[str, Any]] | None
    free: int
    public: Sequence[Document] = field(repr=False)  # the configuration files that every user may read
    ufw: str = ""  # the rule list of ufw
    has_nft: bool = True
    has_carrier: bool = True
    lost_node_ip: str = ""  # the saved node IP, if no interface has it any more


def examine_host(
    documents: Sequence[Document], *, has_agent: bool, guest_port: int = 0, is_only_bridge: bool = False
) -> Iterator[Finding]:
    """Validate this machine's configuration files, run all checks on this machine, and yield the findings.

    `guest_port` is the UDP port of the running VPN if a WireGuard guest is not connected to it, or else 0.
    A machine that runs only a bridge needs nothing for Kubernetes, and the bridge reports on its own tunnel.
    """
    installed = load_plugins()
    try:
        parsed = parse_with_plugins(documents, installed, allow_missing=is_only_bridge)
    except ConfigError as error:
        yield from (
            Finding("configuration", Severity.WRONG, line, code="configuration-invalid")
            for line in str(error).splitlines()
        )
        return
    config, plugins = as_the_agent(parsed, installed)
    if config.p2p is None:
        remedy = Remedy("copy the p2p block from another node. For a new network: ", Command("kairos create-config"))
        yield Finding(
            "configuration", Severity.WRONG, "the configuration has no p2p block", remedy, code="configuration-invalid"
        )
        return
    problems = plugin_problems(documents, parsed, installed)
    if not has_agent:  # an agent reports them itself
        yield from _failed_plugins(plugins, problems)
    refusals = [each for each in problems.errors if each not in problems.failed.values()]
    if not is_only_bridge:
        refusals += problems.missing
    if refusals:
        listing = Command("kairos plugins list")
        yield from (
            Finding("configuration", Severity.WRONG, each, listing, code="configuration-invalid") for each in refusals
        )
        return
    advice = (configuration_advice(each, config.mistakes) for each in (*config.warnings, *plugins.warnings))
    warnings = [replace(each, check="configuration") for each in advice]
    files = "1 file is" if len(documents) == 1 else f"{len(documents)} files are"
    yield from warnings or [Finding("configuration", Severity.OK, f"{files} valid")]
    machine = look(documents, DEFAULT_STATE)
    if is_only_bridge:
        yield from (_lan(machine), _clock(machine), secrecy(machine.public, config), _firewall(machine, config, ()))
        yield from examine_traffic(machine, config, ())
        yield from _discoveries(config, plugins)
        return
    previews = possible_previews(config, plugins)
    yield from examine_requirements(machine, config, plugins, previews, has_agent=has_agent)
    yield from examine_guests(machine, config, guest_port)
    yield from examine_image(Path(name) for name, _ in documents)
    yield from examine_service(previews)
    yield from examine_foreign_kubernetes(config, plugins)
    if not has_agent:
        yield from examine_health(config, plugins)
    elif previews:
        yield from examine_reserved_ports(machine, config, plugins, previews)


def examine_requirements(
    machine: MachineFacts,
    config: Config,
    plugins: PluginRegistry,
    previews: Sequence[tuple[NodePlan, Preview]],
    *,
    has_agent: bool = False,
) -> Iterator[Finding]:
    """Yield findings on what a node needs from the running machine: its kernel, networks, ports and programs."""
    yield from examine_machine(machine, config, previews)
    yield from examine_kubernetes_ports(machine, config, plugins, previews)
    yield from examine_traffic(machine, config, previews)
    yield from examine_host_networks(config, plugins, may_be_master=not has_agent)  # an agent checks that by its role
    yield from _os_version(config, plugins)
    yield examine_peer_ports(config)
    yield from examine_plugins(config, plugins)


def _os_version(config: Config, plugins: PluginRegistry) -> list[Finding]:
    with suppress(KairosError):  # other checks report an engine that cannot be loaded or read
        if is_kairos_os() and (engine := make_engine(config, plugins)):
            return asyncio.run(examine_os_version(engine.upgrader()))
    return []


def _failed_plugins(plugins: PluginRegistry, problems: PluginProblems) -> Iterator[Finding]:
    failed = {each.plugin: each.failure for each in plugins.records if each.state == "failed"}
    for name, message in (failed | problems.failed).items():
        yield Finding(name, Severity.WRONG, message, Command("kairos plugins list"), code="plugin-failed", subject=name)


def look(documents: Sequence[Document], state: Path) -> MachineFacts:
    """Gather the facts about this machine; `documents` are the files of its configuration."""
    existing = next(each for each in (state, *state.parents) if each.exists())
    node_ip = saved_node_ip(state)
    return MachineFacts(
        lan=lan_addresses(),
        unix_now=time.time(),
        is_root=is_root(),
        ruleset=read_all_rules(),
        free=shutil.disk_usage(existing).free,
        public=public_documents(documents),
        ufw=read_ufw(),
        has_nft=find_nft() is not None,
        has_carrier=is_linked(),
        lost_node_ip="" if attachment_of(node_ip).interface else node_ip,
    )


def examine_machine(
    machine: MachineFacts, config: Config, previews: Sequence[tuple[NodePlan, Preview]] = ()
) -> Iterator[Finding]:
    """Run the built-in checks on this machine, and yield the findings.

    `previews` has the Kubernetes settings for each role that this machine could get.
    """
    yield _lan(machine)
    yield from _node_ip(machine, config, previews)
    yield _clock(machine)
    yield secrecy(machine.public, config)
    yield _firewall(machine, config, previews)
    yield _disk_space(machine)


def examine_guests(machine: MachineFacts, config: Config, port: int) -> Iterator[Finding]:
    """Yield a finding on whether WireGuard guests reach the VPN's UDP port. `port` is 0 if none needs to."""
    if not port:
        return
    found = examine_guest_port(port, machine.ruleset, machine.ufw, machine.lan)
    if found.verdict is Severity.WRONG and not overlay_port(config) and port != USUAL_VPN_PORT:
        # The guests' files have this port, so another one would need new files.
        remedy = Remedy(Remedy.of(found), f"  # to keep this port, set p2p.vpn.port: {port} on this machine")
        found = replace(found, message=f"{found.message}, which is random without p2p.vpn.port", remedy=remedy)
    yield found


def examine_kubernetes_ports(
    machine: MachineFacts, config: Config, plugins: PluginRegistry, previews: Sequence[tuple[NodePlan, Preview]]
) -> Iterator[Finding]:
    """Yield findings on whether Kubernetes' ports are reachable only through the VPN, and pods at all."""
    if previews:
        ports = with_open_cards(port_filter_of(config, plugins, previews), has_other_nodes=True)
        has_firewall = ports.closes_kubernetes
        if has_firewall:
            yield examine_closed(ports, machine.ruleset, has_nft=machine.has_nft)
        if ports.interface and ports.inbound.has_custom_cni:
            admitted = {each.interface for each in ports.open_cards if each.routes_pods}
            filtered = set(ports.uplinks(machine.lan, None)) - admitted if has_firewall else ()
            yield from examine_native_routing(ports, all_routes(), filtered)


def examine_reserved_ports(
    machine: MachineFacts, config: Config, plugins: PluginRegistry, previews: Sequence[tuple[NodePlan, Preview]]
) -> Iterator[Finding]:
    """Yield findings on the ports that this node needs, and that Kubernetes could take."""
    closed = port_filter_of(config, plugins, previews)
    vpn = [each.own for each in interface_addresses() if each.interface == closed.interface]
    yield from examine_reserved(
        configured_ports(config, plugins, closed.inbound),
        own=[each for each in node_addresses(closed.interface) if ":" not in each],
        vpn=[str(each.ip) for each in vpn if each.version == 4],
        has_nft=machine.has_nft,
    )


def examine_traffic(
    machine: MachineFacts, config: Config, previews: Sequence[tuple[NodePlan, Preview]]
) -> Iterator[Finding]:
    """Yield findings on the routes that the kernel chooses for the VPN, and on forwarded traffic."""
    vpn = overlay_settings(config)
    yield from examine_routes(vpn) if vpn else ()
    yield from examine_forwarding(_of_others(machine), vpn, previews)


def examine_peer_ports(config: Config) -> Finding:
    """Report which process listens on the port for peer traffic. While the agent runs, no other process should.

    If no port is configured, the agent picks a free one, so a conflict is only a note.
    """
    number = _peer_port(config)
    remedy = "set another p2p.transport.port"
    if number is None:
        remedy = "check whether p2p.peers on other machines lists this one: the agent will use another free port"
    ports = [Port(each, USUAL_PORT if number is None else number, "peers", remedy) for each in ("tcp", "udp")]
    return check_ports("peer ports", ports if number != 0 else (), AGENT, must=number is not None)


def examine_plugins(config: Config, plugins: PluginRegistry) -> Iterator[Finding]:
    """Run the checks of the discovery, network and engine plugins that this machine would use; yield the findings."""
    assert config.p2p is not None
    yield from _discoveries(config, plugins)
    for kind in (Kind.NETWORK,) if config.p2p.role is Role.NONE else (Kind.NETWORK, Kind.ENGINE):
        try:
            offers = plugins.select(kind, selected_names(kind, config, config.p2p, plugins))
        except KairosError as error:
            yield Finding(
                kind.noun,
                Severity.WRONG,
                str(error),
                Command("kairos plugins list"),
                code="plugin-missing",
                subject=kind.noun,
            )
            continue
        for offer in offers:
            try:
                provider = offer.create(config.settings)
                yield from provider.examine(_plans(config, plugins)) if kind is Kind.ENGINE else provider.examine()
            except KairosError as error:
                yield Finding(offer.name, Severity.WRONG, str(error), code="plugin-failed", subject=offer.name)


def _discoveries(config: Config, plugins: PluginRegistry) -> Iterator[Finding]:
    assert config.p2p is not None
    try:
        offers = plugins.select(Kind.DISCOVERY, selected_names(Kind.DISCOVERY, config, config.p2p, plugins))
    except KairosError as error:
        yield Finding(
            Kind.DISCOVERY.noun,
            Severity.WRONG,
            str(error),
            Command("kairos plugins list"),
            code="plugin-missing",
            subject=Kind.DISCOVERY.noun,
        )
        return
    for offer in offers:
        with suppress(ConfigError, PluginError):  # the agent skips a discovery that it cannot create, and logs that
            yield from offer.create(config.settings).examine()


def possible_previews(config: Config, plugins: PluginRegistry) -> tuple[tuple[NodePlan, Preview], ...]:
    """Return the Kubernetes configuration and its preview for each possible role of this machine; empty on error."""
    try:
        return preview_roles(config, plugins, possible_roles(config, plugins))
    except KairosError:  # `examine_plugins` reports it
        return ()


def examine_service(previews: Iterable[tuple[NodePlan, Preview]], root: Path = Path("/")) -> Iterator[Finding]:
    """Yield a finding if systemd drop-in files change the Kubernetes service."""
    finding = examine_drop_ins(dict.fromkeys(preview.service for _, preview in previews), root)
    yield from [finding] if finding else []


def examine_foreign_kubernetes(config: Config, plugins: PluginRegistry) -> list[Finding]:
    """Return a finding if this machine is to run Kubernetes, but has one that Kairos did not set up."""
    with suppress(KairosError):  # other checks report an engine that cannot be loaded
        if (plans := _plans(config, plugins)) and (engine := make_engine(config, plugins)):
            finding = asyncio.run(engine.foreign_kubernetes(plans))
            return [finding] if finding else []
    return []


def examine_health(config: Config, plugins: PluginRegistry) -> Iterator[Finding]:
    """Yield a finding on the health of Kubernetes on this machine, if an agent has installed it.

    Only for machines without a running agent: an agent reports more detail.
    """
    try:
        engine = make_engine(config, plugins)
    except KairosError:  # `examine_plugins` has reported it
        return
    if engine is not None:
        try:
            finding = asyncio.run(_health(engine))
        except KairosError as error:
            finding = Finding("Kubernetes", Severity.WRONG, str(error), "run as root", code="kubernetes-unreadable")
        yield from [finding] if finding else []


async def _health(engine: Engine) -> Finding | None:
    status = await engine.status()
    service = await engine.service()
    if service is None or status.state is EngineState.ABSENT:
        return None
    if status.lacks_pod_network:
        advice = "install your CNI plugin, or check its pods"
        return Finding("Kubernetes", Severity.WRONG, "this node has no pod network", advice, code="pod-network-missing")
    if status.state is EngineState.READY:
        return Finding("Kubernetes", Severity.OK, status.message)
    start = Command("kairos engine start")
    restart = Command("kairos engine restart")
    logs = Command("kairos engine logs")
    if status.state is EngineState.STOPPED:
        return Finding("Kubernetes", Severity.NOTE, status.message, start, code="kubernetes-stopped")
    if not await service.is_running():
        remedy = Remedy(start, "; to see why it stopped: ", logs)
    elif status.state is EngineState.FAILED:
        remedy = Remedy("fix the cause, then run: ", restart)
    else:
        remedy = Remedy("wait a minute or two; if nothing changes: ", logs, ", and ", restart)
    return Finding("Kubernetes", Severity.WRONG, status.message, remedy, code="kubernetes-failed")


def _plans(config: Config, plugins: PluginRegistry) -> tuple[NodePlan, ...]:
    """Return the Kubernetes configuration for each possible role. Empty on an error, which another check reports."""
    try:
        return plans_of(config, plugins, possible_roles(config, plugins))
    except KairosError:
        return ()


def _lan(machine: MachineFacts) -> Finding:
    if not machine.lan:
        message = "no LAN interface has an address"
        return Finding("LAN", Severity.WRONG, message, "plug in a cable, or start DHCP", code="no-lan")
    if not machine.has_carrier:
        return Finding(
            "LAN", Severity.WRONG, "no LAN interface has a link", "plug in a cable, or connect to Wi-Fi", code="no-lan"
        )
    shown = ", ".join(f"{each.host} on {each.interface}" for each in machine.lan[:4])
    return Finding("LAN", Severity.OK, shown)


def _node_ip(machine: MachineFacts, config: Config, previews: Sequence[tuple[NodePlan, Preview]]) -> Iterator[Finding]:
    """Report that Kubernetes uses a LAN address that this machine no longer has."""
    vpn = overlay_settings(config)
    if machine.lost_node_ip and machine.lan and previews and not (vpn and vpn.use):
        message = f"Kubernetes uses the address {machine.lost_node_ip}, which this machine no longer has"
        remedy = f"reserve that address in the DHCP server; or restart the agent to move to {machine.lan[0].host}"
        yield Finding("node IP", Severity.WRONG, message, remedy, code="node-ip-lost")


def _clock(machine: MachineFacts) -> Finding:
    if machine.unix_now < BORN:
        day = time.strftime("%Y-%m-%d", time.gmtime(machine.unix_now))
        message = f"this machine's clock says {day}, so it was never set; certificates are not valid yet"
        return Finding("date", Severity.WRONG, message, SET_CLOCK, code="clock-not-set")
    return Finding("date", Severity.OK, time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(machine.unix_now)))


def _peer_port(config: Config) -> int | None:
    """Return the configured transport port. 0 means any free port; None means that the default port is tried first."""
    port: int | None = getattr(config.settings.get("p2p.transport"), "port", None)
    return port


def _firewall(machine: MachineFacts, config: Config, previews: Sequence[tuple[NodePlan, Preview]]) -> Finding:
    port = _peer_port(config) or USUAL_PORT
    # Between nodes, a random port needs no rule: both ends send first. For phones, see `examine_guests`.
    fixed = overlay_port(config)
    peers = (f"{port}/tcp", f"{port}/udp", *([f"{fixed}/udp"] if fixed else []))
    if metrics := lan_metrics_port(config):
        peers += (f"{metrics}/tcp",)
    vpn = overlay_settings(config)

    def examine(*more: str) -> Finding:
        openings = replace(openings_of((*peers, *more), previews), member=str(vpn.pool[1]) if vpn else "")
        return examine_firewall(_of_others(machine), machine.ufw, openings, machine.lan)

    found = examine(MDNS) if uses_multicast_dns(config) else examine()
    has_other_discovery = config.p2p is not None and bool(config.p2p.peers or config.p2p.bootstrap)
    if found.verdict is Severity.WRONG and has_other_discovery and examine().verdict is not Severity.WRONG:
        return replace(found, verdict=Severity.NOTE)
    return found


def _of_others(machine: MachineFacts) -> Sequence[Mapping[str, Any]] | None:
    """Return the firewall rules of other software. Kairos' own rules drop only what the configuration forbids."""
    return machine.ruleset and [entry for entry in machine.ruleset if not is_of_kairos(entry)]


def _disk_space(machine: MachineFacts) -> Finding:
    text = f"{machine.free / (1 << 30):.1f} GiB are free"
    if machine.free < MIN_FREE_BYTES:
        return Finding(
            "disk",
            Severity.WRONG,
            f"{text}; pods will be evicted soon",
            "free up disk space in /var/lib",
            code="disk-full",
        )
    return Finding("disk", Severity.OK, text)
