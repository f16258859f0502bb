"""Shows how this machine would run Kubernetes, based only on its configuration. Opens and starts nothing."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import chain

from kairos_core.agent.assembly import (
    engine_offer,
    forced_role,
    host_name,
    network_block,
    remedy_for_absent,
    why_absent,
)
from kairos_core.cluster.joining.node_name import kubernetes_name
from kairos_core.config import Config
from kairos_core.errors import EngineError, PluginError
from kairos_core.host.lan_addresses import attachment_of, lan_attachment
from kairos_core.interfaces import Engine
from kairos_core.interfaces.job import ClosedPorts
from kairos_core.model import API_PORT, Attachment, Inbound, Join, NodePlan, Preview, Role
from kairos_core.registry.builtin_names import (
    elastic_ips,
    has_default_firewall,
    is_used_by_kubernetes,
    overlay_settings,
    runs_over_overlay,
)
from kairos_core.registry.providers import Kind
from kairos_core.registry.registry import PluginRegistry
from kairos_core.registry.selection import selected_names
from kairos_core.runtime.node_ip import wanted_addresses
from kairos_core.settings import SecretStr

_SECRET = SecretStr("(not known yet)")


def possible_roles(config: Config, plugins: PluginRegistry) -> tuple[Role, ...]:
    """Return the roles that this machine can get: its forced role, or all roles of its mode (HA or single master).

    Raises PluginError.
    """
    if (forced := forced_role(config, engine_offer(config, plugins))) is not None:
        return (forced,)
    if not network_block(config).auto.enabled:
        return ()
    if network_block(config).auto.is_ha:
        return Role.CLUSTER_INIT, Role.HA, Role.WORKER
    return Role.MASTER, Role.WORKER


def preview_roles(
    config: Config, plugins: PluginRegistry, roles: Iterable[Role]
) -> tuple[tuple[NodePlan, Preview], ...]:
    """Preview the Kubernetes configuration of each possible role except `none`. Raises PluginError, EngineError."""
    engine, plans = _engine_and_plans(config, plugins, roles)
    return tuple((plan, engine.preview(plan)) for plan in plans)


def inbound_of_roles(
    config: Config, plugins: PluginRegistry, roles: Iterable[Role]
) -> tuple[tuple[NodePlan, Inbound], ...]:
    """Return the traffic that each role except `none` must receive. Raises PluginError, EngineError."""
    engine, plans = _engine_and_plans(config, plugins, roles)
    return tuple((plan, engine.inbound(plan)) for plan in plans)


def _engine_and_plans(config: Config, plugins: PluginRegistry, roles: Iterable[Role]) -> tuple[Engine, list[NodePlan]]:
    offer = engine_offer(config, plugins)
    if offer is None:
        remedy = remedy_for_absent(Kind.ENGINE, plugins, "engine_k3s")
        raise PluginError(f"{why_absent(Kind.ENGINE, plugins)}, so this machine would not run Kubernetes. {remedy}")
    engine = offer.create(config.settings)
    attachment = preview_attachment(config, plugins)
    port = _server_port(engine, plan_of(config, Role.MASTER, attachment))
    return engine, [plan_of(config, role, attachment, port=port) for role in roles if role is not Role.NONE]


def _server_port(engine: Engine, master: NodePlan) -> int:
    """Return the port at which nodes join a master that has this machine's configuration."""
    try:
        return engine.inbound(master).server_port
    except EngineError:  # a worker's configuration need not suit a master
        return API_PORT


def plans_of(config: Config, plugins: PluginRegistry, roles: Iterable[Role]) -> tuple[NodePlan, ...]:
    """Return the Kubernetes configuration for each possible role except `none`. Raises PluginError."""
    attachment = preview_attachment(config, plugins)
    return tuple(plan_of(config, role, attachment) for role in roles if role is not Role.NONE)


def preview_attachment(config: Config, plugins: PluginRegistry) -> Attachment:
    """Return the interface and addresses that Kubernetes would get from the network plugins, or else from the LAN."""
    p2p = network_block(config)
    used = Attachment()
    for offer in plugins.select(Kind.NETWORK, selected_names(Kind.NETWORK, config, p2p, plugins)):
        attachment = offer.create(config.settings).preview()
        used = used.merged(attachment) if is_used_by_kubernetes(offer, p2p) else used
    return used.merged(_lan(config)) if used.interface is None or used.node_ip is None else used


def plan_of(config: Config, role: Role, attachment: Attachment, *, port: int = API_PORT) -> NodePlan:
    """Return the Kubernetes configuration for a role. Values from other machines are placeholders in brackets."""
    p2p = network_block(config)
    database = p2p.auto.ha.external_db
    joins = role in (Role.HA, Role.WORKER) and p2p.auto.enabled
    elastic_ip = None if role is Role.WORKER and runs_over_overlay(config) else attachment.endpoint
    server = f"https://{elastic_ip or '<the address of a master>'}:{port}"
    return NodePlan(
        role=role,
        node_name=kubernetes_name(host_name(config)).lower(),
        attachment=attachment if role.is_master else replace(attachment, manifests=()),
        cluster_token=None if joins or not p2p.auto.enabled else _SECRET,
        join=Join(server, _SECRET) if joins else None,
        datastore=database if role.is_master and database and database.get_secret_value() else None,
        tls_names=_lan_names(config) if role.is_master else (),
        worker_token=_SECRET if role.is_master and p2p.auto.enabled else None,
    )


def closed_ports_of(config: Config, plugins: PluginRegistry, roles: Iterable[tuple[NodePlan, Inbound]]) -> ClosedPorts:
    """Return the ports that `p2p.vpn.firewall` would close for these roles. Raises KairosError."""
    p2p = network_block(config)
    listed = list(roles)
    offers = plugins.select(Kind.NETWORK, selected_names(Kind.NETWORK, config, p2p, plugins))
    overlays = (offer for offer in offers if offer.feature == "overlay" and is_used_by_kubernetes(offer, p2p))
    interfaces = (offer.create(config.settings).preview().interface for offer in overlays)
    inbounds = [inbound for _, inbound in listed]
    vpn = overlay_settings(config)
    return ClosedPorts(
        interface=next(filter(None, interfaces), ""),
        inbound=Inbound(
            _union(each.ports for each in inbounds),
            _union(each.networks for each in inbounds),
            _union(each.api for each in inbounds),
            has_custom_cni=any(each.has_custom_cni for each in inbounds),
            bindings=tuple(dict.fromkeys(chain.from_iterable(_bindings_of_user(*each) for each in listed))),
            bound_ports={name: _bound_ports(inbounds, name) for each in inbounds for name, _ in each.bindings},
            commands=_union(each.commands for each in inbounds),
        ),
        endpoints=_union((elastic_ips(config), filter(None, (plan.attachment.endpoint for plan, _ in listed)))),
        vpn_networks=(str(vpn.pool),) if vpn else (),
        offered_networks=tuple(str(route) for route in vpn.routes if route.prefixlen) if vpn else (),
        is_default=has_default_firewall(config),
    )


def _bindings_of_user(plan: NodePlan, inbound: Inbound) -> Iterator[tuple[str, str]]:
    """Yield the bindings that differ from the plan. Of two addresses, nodes connect to the first."""
    place = plan.attachment
    for setting, values in inbound.bindings:
        first = values.partition(",")[0]
        is_placeholder = first.startswith("<")
        if first and not is_placeholder and first not in (place.node_ip, place.interface, place.endpoint):
            yield setting, first


def _bound_ports(inbounds: Iterable[Inbound], setting: str) -> tuple[str, ...]:
    """Return the ports that a setting moves, in the roles that have it."""
    return _union(each.bound_ports.get(setting, each.ports) for each in inbounds if setting in dict(each.bindings))


def _union(groups: Iterable[Iterable[str]]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(chain.from_iterable(groups)))


def _lan(config: Config) -> Attachment:
    """Return the LAN interface and address that Kubernetes would use, chosen without knowing any peer."""
    wanted = (attachment for host in wanted_addresses(config) if (attachment := attachment_of(host)).node_ip)
    return next(wanted, None) or lan_attachment()


def _lan_names(config: Config) -> tuple[str, ...]:
    lan = _lan(config)
    return (lan.node_ip,) if lan.node_ip else ()
