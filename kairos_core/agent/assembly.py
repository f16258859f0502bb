"""Creates a node's plugin providers (transport, engine and others) from its configuration, without starting them."""

from __future__ import annotations

import contextlib
import hashlib
import logging
import secrets
import socket
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from kairos_core.agent.state_directory import DEFAULT_STATE
from kairos_core.cluster.actions import Spec
from kairos_core.cluster.durable_state import DurableState
from kairos_core.cluster.election.rounds import Rules
from kairos_core.config import Config
from kairos_core.config.hostname import plain_hostname, render_hostname
from kairos_core.config.sections import P2P, KubeVip
from kairos_core.crypto.keyring import Keyring
from kairos_core.crypto.token import Token, parse_token
from kairos_core.errors import ConfigError, KairosError, PluginError
from kairos_core.host.fingerprint import machine_id
from kairos_core.interfaces import Discovery, Engine, LedgerStore, Network, Transport
from kairos_core.interfaces.job import Job
from kairos_core.interfaces.peer_service import PeerService
from kairos_core.interfaces.service_settings import ServiceSettings
from kairos_core.model import PeerId, Role
from kairos_core.registry.builtin_names import (
    DEFAULT_OFFERS,
    FIREWALL_JOB,
    FIREWALL_PLUGIN,
    is_used_by_kubernetes,
    runs_over_overlay,
    switches,
    wants_approved_routes,
    wants_firewall,
)
from kairos_core.registry.providers import FOR_COMMANDS, Kind, Provider
from kairos_core.registry.registry import PluginRegistry
from kairos_core.registry.selection import is_left_out, selected_names
from kairos_core.settings import SecretStr

logger = logging.getLogger(__name__)

TOKEN_BYTES = 32
"""Random bytes in a join token; the tokens that k3s generates have 16."""


@dataclass
class Parts:
    """The plugin providers of one node, created but not started. If a provider is missing, its feature is off."""

    transport: Transport
    store: LedgerStore | None
    discoveries: dict[str, Discovery]
    networks: list[tuple[Network, bool]]  # each with whether Kubernetes uses it
    engine: Engine | None
    chosen: dict[str, tuple[str, ...]] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)
    jobs: dict[str, Job] = field(default_factory=dict)
    peer_services: dict[str, PeerService] = field(default_factory=dict)
    failures: dict[tuple[str, str], str] = field(default_factory=dict)  # reasons, by kind and name


def make_parts(config: Config, plugins: PluginRegistry, ledger_directory: Path, kind: str) -> Parts:
    """Create the providers that the configuration selects. Raises PluginError, ConfigError.

    A provider that cannot be created is left out, unless it is a transport, a network, an engine or an essential job.
    """
    p2p = network_block(config)
    if kind == "node" and wants_firewall(config):
        _require_firewall(plugins)
    names = _names(config, plugins, kind)

    def one(of: Kind) -> Any:
        return plugins.get(of, names[of][0]).create(config.settings) if names[of] else None

    transport = one(Kind.TRANSPORT)
    if transport is None:
        raise PluginError(no_transport(plugins))
    optional = _OptionalProviders(config, plugins, names)
    stores = optional.create(Kind.LEDGER_STORE, directory=ledger_directory)
    parts = Parts(
        transport=transport,
        store=next(iter(stores.values()), None),
        discoveries=optional.create(Kind.DISCOVERY),
        networks=[
            (offer.create(config.settings), is_used_by_kubernetes(offer, p2p))
            for offer in plugins.select(Kind.NETWORK, names[Kind.NETWORK])
        ],
        engine=one(Kind.ENGINE),
        jobs=optional.create(Kind.JOB),
        peer_services=optional.create(Kind.PEER_SERVICE),
        failures=optional.failures,
    )
    names |= optional.created
    parts.chosen = {each.value: chosen for each, chosen in names.items()}
    offers = [offer for of, chosen in names.items() for offer in plugins.select(of, chosen)]
    lacking = _lacking_features(config, plugins, offers, kind)
    parts.warnings = [*config.warnings, *lacking, *_warnings(config, plugins, parts, kind), *optional.skipped]
    return parts


class _OptionalProviders:
    """Creates the providers that a node can do without, and collects the reasons for those that it leaves out."""

    def __init__(self, config: Config, plugins: PluginRegistry, names: Mapping[Kind, Sequence[str]]) -> None:
        self._config = config
        self._plugins = plugins
        self._names = names
        self.created: dict[Kind, tuple[str, ...]] = {}
        self.failures: dict[tuple[str, str], str] = {}
        self.skipped: list[str] = []

    def create(self, kind: Kind, **extra: object) -> dict[str, Any]:
        """Return the selected providers of a kind that work, by name. Raises KairosError."""
        made = {}
        for offer in self._plugins.select(kind, self._names[kind]):
            try:
                made[offer.name] = offer.create(self._config.settings, **extra)
            except KairosError as error:
                if self._is_fatal(offer, error):
                    raise
                if kind is Kind.DISCOVERY and isinstance(error, ConfigError):
                    self.skipped.append(str(error))
                else:
                    self.failures[kind, offer.name] = str(error)
        self.created[kind] = tuple(made)
        return made

    def _is_fatal(self, offer: Provider, error: KairosError) -> bool:
        """Return True for an essential job, a failing disk, and a mistake in settings that the user has written."""
        if offer.essential:
            return True
        if offer.kind is Kind.LEDGER_STORE:
            return not isinstance(error, PluginError)
        if not isinstance(error, ConfigError):
            return False
        if offer.kind is Kind.DISCOVERY:
            return network_block(self._config).plugins.discovery is not None
        return bool(offer.sections) and all(section in self._config.settings for section in offer.sections)


def why_absent(kind: Kind, plugins: PluginRegistry) -> str:
    """Say why a node has no provider of a kind: none is installed, or all are disabled."""
    if names := [offer.name for offer in plugins.turned_off if offer.kind is kind]:
        return f"p2p.plugins.disabled turns off every {kind.noun} ({', '.join(names)})"
    noun = {Kind.TRANSPORT: "transport plugin", Kind.ENGINE: "Kubernetes engine"}.get(kind, kind.noun)
    return f"no {noun} is installed"


def remedy_for_absent(kind: Kind, plugins: PluginRegistry, default_plugin: str) -> str:
    """Return how a node gets a provider of a kind, if it has none."""
    if any(offer.kind is kind for offer in plugins.turned_off):
        return "Remove one from that setting."
    return f"Run: kairos plugins install --official {default_plugin}"


def no_transport(plugins: PluginRegistry) -> str:
    """Return the error message for a node without a transport."""
    remedy = remedy_for_absent(Kind.TRANSPORT, plugins, "transport_tls")
    return f"{why_absent(Kind.TRANSPORT, plugins)}, so this node cannot reach any peer. {remedy}"


def _require_firewall(plugins: PluginRegistry) -> None:
    """Raise PluginError unless the built-in plugin provides the firewall's job."""
    job = plugins.offers(Kind.JOB).get(FIREWALL_JOB)
    if job is not None and job.distribution == "kairos-core":
        return
    own = (each for each in plugins.records if (each.distribution, each.plugin) == ("kairos-core", FIREWALL_PLUGIN))
    problem = next((f"has the state {each.state}: {each.reason.rstrip('.')}" for each in own), "is not installed")
    raise PluginError(
        f"p2p.vpn.firewall is on, but the built-in plugin {FIREWALL_PLUGIN!r} {problem}. The agent does not start, "
        "because Kubernetes' ports would be open. Reinstall Kairos, and check it: kairos plugins list"
    )


def overlays_of(parts: Parts, plugins: PluginRegistry) -> list[Network]:
    """Return those networks of a node that have the feature `overlay`."""
    overlays = {name for name, offer in plugins.offers(Kind.NETWORK).items() if offer.feature == "overlay"}
    chosen = zip(parts.chosen.get(Kind.NETWORK.value, ()), parts.networks, strict=True)
    return [network for name, (network, _) in chosen if name in overlays]


def make_networks(config: Config | None, plugins: PluginRegistry) -> tuple[Network, ...]:
    """Create all installed network plugins, so they can remove leftover interfaces and files. Raises PluginError."""
    settings = config.settings if config is not None else None
    return tuple(offer.create(settings) for offer in plugins.offers(Kind.NETWORK).values())


def remove_jobs(
    config: Config | None, plugins: PluginRegistry, state: Path = DEFAULT_STATE, *, has_kubernetes: bool = False
) -> list[str]:
    """Undo the changes that plugin background jobs made to this machine; return the steps done. Raises KairosError.

    While the machine `has_kubernetes`, the changes that protect it stay.
    """
    done: list[str] = []
    for offer in plugins.offers(Kind.JOB).values():
        try:
            job = offer.create(config.settings if config is not None else None)
        except ConfigError:  # a job that lacks a setting has not run
            continue
        except KairosError as error:
            logger.warning("the changes of the job %r are not undone: %s", offer.name, error)
            continue
        if has_kubernetes and job.protects_kubernetes:
            continue
        with contextlib.suppress(ConfigError):
            done += job.remove_with_state(state)
    return done


def make_engine(config: Config | None, plugins: PluginRegistry) -> Engine | None:
    """Create only the Kubernetes engine, for a command that runs outside the agent. Return None if none is installed.

    Without a configuration it is the default engine, which finds its own files on the disk. Raises PluginError,
    ConfigError.
    """
    wanted = config.p2p.plugins.engine if config is not None and config.p2p is not None else None
    offer = plugins.choose(Kind.ENGINE, wanted, DEFAULT_OFFERS[Kind.ENGINE])
    settings = config.settings if config is not None else None
    engine: Engine | None = offer.create(settings) if offer else None
    return engine


def _names(config: Config, plugins: PluginRegistry, kind: str) -> dict[Kind, tuple[str, ...]]:
    p2p = network_block(config)
    kinds: list[Kind] = [each for each in Kind if each not in (Kind.ENGINE, *FOR_COMMANDS)]
    if kind == "node":
        return {each: selected_names(each, config, p2p, plugins) for each in (*kinds, Kind.ENGINE)}
    # A bridge joins the network, but runs no Kubernetes.
    discovery = _available(Kind.DISCOVERY, p2p.plugins.discovery, plugins)
    wanted = replace(p2p.plugins, discovery=discovery, jobs=_available(Kind.JOB, p2p.plugins.jobs, plugins))
    p2p = replace(p2p, plugins=wanted)
    config = replace(config, kubevip=KubeVip())  # so its plugin may be broken
    names = {each: selected_names(each, config, p2p, plugins) for each in kinds}
    networks = plugins.select(Kind.NETWORK, names[Kind.NETWORK])
    attached = tuple(offer.name for offer in networks if offer.feature != "elastic-ip")
    jobs = tuple(offer.name for offer in plugins.select(Kind.JOB, p2p.plugins.jobs))  # essential only to an agent
    return {**names, Kind.NETWORK: attached, Kind.JOB: jobs, Kind.ENGINE: ()}


def _available(kind: Kind, names: tuple[str, ...] | None, plugins: PluginRegistry) -> tuple[str, ...] | None:
    """Return the names without those of plugins that only the nodes have."""
    return names and tuple(name for name in names if not is_left_out(kind, name, plugins, allow_missing=True))


def _lacking_features(config: Config, plugins: PluginRegistry, offers: Sequence[Provider], kind: str) -> Iterator[str]:
    """Yield a warning for each enabled feature that none of the selected plugins implements."""
    p2p = network_block(config)
    is_on = switches(config, p2p)
    lacking = {feature for feature in is_on if is_on[feature]}.difference(offer.feature for offer in offers)
    disabled = {offer.feature: f"p2p.plugins.disabled turns off {offer.name!r}" for offer in plugins.turned_off}
    if "overlay" in lacking and p2p.plugins.networks is None:
        reason = disabled.get("overlay", "no plugin offers it")
        yield f"the VPN is enabled (p2p.vpn.create), but {reason}; nodes use their LAN addresses"
    if "elastic-ip" in lacking and kind == "node":
        reason = disabled.get("elastic-ip", "no plugin offers kubevip")
        yield f"kubevip.eip is set, but {reason}; the elastic IP is not used"
    if "dns" in lacking and p2p.dns:  # by default, names depend on the plugin
        reason = disabled.get("dns", "the job 'names' is not installed or not in p2p.plugins.jobs")
        yield f"DNS names are enabled (p2p.dns), but {reason}"
    passive = {"port-mapping"} if is_on["relaying"] else {"port-mapping", "relaying"}
    can_find = any(offer.kind is Kind.DISCOVERY and offer.feature not in passive for offer in offers)
    if not can_find and not p2p.peers and p2p.plugins.discovery != ():  # an empty list is intentional
        yield "no discovery can find peers, and p2p.peers is empty: this node waits until others dial it"


def _warnings(config: Config, plugins: PluginRegistry, parts: Parts, kind: str) -> Sequence[str]:
    found = []
    if parts.store is None:
        has_failed = plugins.offers(Kind.LEDGER_STORE) or any(
            Kind.LEDGER_STORE in each.kinds for each in plugins.failures
        )
        reason = "the ledger store has failed" if has_failed else why_absent(Kind.LEDGER_STORE, plugins)
        found.append(f"{reason}: the ledger is lost at restart and fetched from peers again")
    if parts.engine is None and kind == "node":
        found.append(f"{why_absent(Kind.ENGINE, plugins)}: this node only coordinates")
    system = socket.gethostname().partition(".")[0]
    if config.hostname is None and (name := host_name(config)) != system:
        found.append(
            f"the host name of this machine, {system[:64]!a}, is not valid, so it is called {name!r} here. Set one of "
            "letters, digits and hyphens: hostnamectl set-hostname NAME"
        )
    return found


def network_block(config: Config) -> P2P:
    """Return the `p2p` block of the configuration. Raises ConfigError if the block is missing."""
    if config.p2p is None:
        raise ConfigError(
            "the configuration has no p2p block, so this machine belongs to no network. Copy that block, with "
            "p2p.network_token, from another machine. Only for a new network, run: kairos create-config"
        )
    return config.p2p


def operator_of(p2p: P2P) -> PeerId | None:
    """Return the public operator key from the configuration or, if it has none, from the token. May return None."""
    if p2p.operator:
        return PeerId.parse(p2p.operator)
    terms = parse_token(p2p.network_token.get_secret_value()).kairos
    return terms.operator if terms else None


def guards_routes(config: Config) -> bool:
    """Return True if this node accepts only routes approved with the operator key. Raises ConfigError."""
    is_guarded = wants_approved_routes(config)
    if is_guarded and operator_of(network_block(config)) is None:
        raise ConfigError(
            "p2p.vpn.accept_routes is 'approved', but the network has no operator key to approve routes with. Create "
            "a key (kairos operator create), or list the accepted subnets in that setting"
        )
    return is_guarded


def make_spec(config: Config, keyring: Keyring, durable: DurableState, kind: str, engine: Provider | None) -> Spec:
    """Return this node's settings for role assignment. Without a Kubernetes engine, the election ignores the node."""
    p2p = network_block(config)
    token = parse_token(p2p.network_token.get_secret_value())
    automatic = p2p.auto.enabled
    wish = forced_role(config, engine)
    if engine is None and kind == "node":
        wish = Role.NONE
    votes = kind == "node" and automatic and wish is not Role.NONE
    database = p2p.auto.ha.external_db

    def cluster_token(cluster_id: str) -> SecretStr:
        return SecretStr(keyring.secret(f"cluster token {cluster_id}").hex())

    return Spec(
        name=host_name(config),
        rules=_rules(p2p, token, durable, votes),
        kind=kind,
        wish=wish,
        automatic=automatic,
        has_engine=engine is not None,
        datastore=database if database and database.get_secret_value() else None,
        cluster_token=cluster_token,
        make_token=lambda: SecretStr(secrets.token_hex(TOKEN_BYTES)),
        site=(p2p.site or "").casefold(),
        is_metered=p2p.metered,
        outage=p2p.auto.ha.replace_after,
        patience=p2p.auto.ha.replace_after,
        awaits_restore=token.kairos is not None and token.kairos.awaits_restore,
        uses_vpn=runs_over_overlay(config),
        infers_quorum=kind != "node" and not (token.kairos and token.kairos.quorum) and operator_of(p2p) is None,
    )


def engine_offer(config: Config, plugins: PluginRegistry) -> Provider | None:
    """Return the Kubernetes engine that this node uses, or None if none is installed. Raises PluginError."""
    names = selected_names(Kind.ENGINE, config, network_block(config), plugins)
    return plugins.get(Kind.ENGINE, names[0]) if names else None


def forced_role(config: Config, engine: Provider | None) -> Role | None:
    """Return the role that the configuration forces, or None.

    If all of the engine's sections are disabled (for example k3s and k3s-agent), the role is `none`. Without automatic
    roles it is the role of the first enabled section.
    """
    p2p = network_block(config)
    if p2p.role is not None or engine is None:
        return p2p.role
    settings = (config.settings.get(section) for section in engine.sections)
    blocks = [block for block in settings if isinstance(block, ServiceSettings)]
    if blocks and all(block.enabled is False for block in blocks):
        return Role.NONE
    if p2p.auto.enabled:
        return None
    return next((block.ROLE for block in blocks if block.enabled and block.ROLE is not None), None)


def _rules(p2p: P2P, token: Token, durable: DurableState, votes: bool) -> Rules:
    fixed = token.kairos.quorum if token.kairos else None
    expected = token.kairos.expected if token.kairos else None
    quorum = fixed or p2p.nodes_to_start // 2 + 1
    return Rules(
        network_id=p2p.network_id,
        incarnation=durable.incarnation,
        votes=votes,
        quorum=quorum,
        nodes_to_start=p2p.nodes_to_start,
        # Deciding early is safe only with a quorum in the token: with the small default quorum, two pairs of machines
        # that have not met yet could each elect a cluster.
        expected=(p2p.minimum_nodes or expected) if fixed else None,
        ha_masters=p2p.auto.ha_masters if p2p.auto.is_ha else None,
    )


def host_name(config: Config) -> str:
    """Return this machine's name: the rendered `hostname` setting if there is one, otherwise the system's host name."""
    if config.hostname is None:
        return plain_hostname(socket.gethostname())
    identifier = machine_id()
    # The "random" part is stable on one machine: a name that changed at each start would create a new node each time.
    chance = hashlib.sha256(b"hostname " + identifier.encode()).hexdigest()
    return render_hostname(config.hostname, identifier, lambda length: chance[:length])
