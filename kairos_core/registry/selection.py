"""Selects the plugin providers that a node uses: the configured ones, or else those of the enabled features."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from kairos_core.config import Config
from kairos_core.config.sections import P2P
from kairos_core.errors import PluginError
from kairos_core.hookspecs import Feature
from kairos_core.registry.builtin_names import DEFAULT_OFFERS, OWN_FEATURES, switches
from kairos_core.registry.failures import FailedPlugin
from kairos_core.registry.providers import FOR_COMMANDS, Kind, Provider
from kairos_core.registry.registry import PluginRegistry

_NETWORK_ORDER: tuple[Feature, ...] = ("overlay", "elastic-ip")
"""The overlay comes first, because it provides the node's address. Networks without a feature come last."""


def selected_names(kind: Kind, config: Config, p2p: P2P, plugins: PluginRegistry) -> tuple[str, ...]:
    """Return the names of the providers of one kind (such as discovery) that a node uses, in order of use.

    Raises PluginError if a named provider is missing, or if several are installed and none is named. A node
    does without a discovery, a job or a store whose plugin has failed; for other kinds, that is an error too.
    """
    if kind is Kind.DISCOVERY:
        return _discoveries(config, p2p, plugins)
    if kind is Kind.NETWORK:
        return _networks(config, p2p, plugins)
    if kind is Kind.JOB:
        essential = (offer for offer in plugins.offers(kind).values() if offer.essential)
        jobs = plugins.select(kind, _without_failed(kind, p2p.plugins.jobs, plugins))
        return tuple(dict.fromkeys(offer.name for offer in (*jobs, *essential)))
    if kind in (Kind.PEER_SERVICE, Kind.ROUTES, Kind.ACTIONS, *FOR_COMMANDS):
        return tuple(plugins.offers(kind))
    named = {
        Kind.TRANSPORT: p2p.plugins.transport,
        Kind.LEDGER_STORE: p2p.plugins.store,
        Kind.ENGINE: p2p.plugins.engine,
    }
    if (name := named[kind]) and is_left_out(kind, name, plugins):
        return ()
    offer = plugins.choose(kind, named[kind], DEFAULT_OFFERS[kind])
    return (offer.name,) if offer else ()


def is_left_out(kind: Kind, name: str, plugins: PluginRegistry, *, allow_missing: bool = False) -> bool:
    """Return True if a node runs without a provider that its configuration names, because the plugin has failed.

    With `allow_missing`, the plugin need not be installed. A misspelt name is never left out.
    """
    offers = plugins.offers(kind)
    if kind not in (Kind.DISCOVERY, Kind.JOB, Kind.LEDGER_STORE) or name in offers or plugins.is_turned_off(kind, name):
        return False
    failures = [each for each in plugins.failures if each.may_offer(kind)]
    if any(name in each.strings or name in (each.plugin, each.built_in_name) for each in failures):
        return True
    if any(offer.name == name for offer in plugins.duplicates(kind)):
        return True
    from difflib import get_close_matches  # noqa: PLC0415 - few agents need it

    return (allow_missing or bool(failures)) and not get_close_matches(name, offers, cutoff=0.7)


def _without_failed(kind: Kind, names: Sequence[str] | None, plugins: PluginRegistry) -> Sequence[str] | None:
    return names and [name for name in names if not is_left_out(kind, name, plugins)]


def _discoveries(config: Config, p2p: P2P, plugins: PluginRegistry) -> tuple[str, ...]:
    if p2p.plugins.discovery is not None:
        names = _without_failed(Kind.DISCOVERY, p2p.plugins.discovery, plugins)
        return tuple(offer.name for offer in plugins.select(Kind.DISCOVERY, names))
    offers = list(plugins.offers(Kind.DISCOVERY).values())
    if not switches(config, p2p)["global-discovery"]:
        offers = [offer for offer in offers if offer.feature != "global-discovery"]
    has_dht = any(offer.feature == "global-discovery" for offer in offers)
    if not (has_dht or p2p.relays or p2p.peers):  # all peers are in the LAN, so the router need not open a port
        offers = [offer for offer in offers if offer.feature != "port-mapping"]
    return tuple(offer.name for offer in offers)


def _networks(config: Config, p2p: P2P, plugins: PluginRegistry) -> tuple[str, ...]:
    if p2p.plugins.networks is not None:
        return tuple(offer.name for offer in plugins.select(Kind.NETWORK, p2p.plugins.networks))
    installed = [*plugins.offers(Kind.NETWORK).values(), *plugins.duplicates(Kind.NETWORK)]
    is_on = switches(config, p2p)
    featured = {
        feature: min((offer for offer in installed if offer.feature == feature), key=_precedence, default=None)
        for feature in _NETWORK_ORDER
        if is_on[feature]
    }
    for failure in plugins.failures:
        if _may_be_chosen(failure, featured):
            raise PluginError(failure.why_needed(Kind.NETWORK))
    chosen = (*filter(None, featured.values()), *(offer for offer in installed if offer.feature is None))
    return tuple(plugins.get(Kind.NETWORK, offer.name).name for offer in chosen)  # `get` rejects a duplicate name


def _may_be_chosen(failure: FailedPlugin, featured: Mapping[Feature, Provider | None]) -> bool:
    """Return True if a node might use a network of a failed plugin. `featured` is the choice without that plugin."""
    if not failure.may_offer(Kind.NETWORK):
        return False
    if not failure.features.intersection(_NETWORK_ORDER):
        # A network without a feature is used wherever it agrees to load. An unknown plugin may be the missing network.
        return not failure.has_refused and (bool(failure.kinds) or None in featured.values())
    rank = (not failure.built_in_name, failure.built_in_name)
    rivals = (offer for feature, offer in featured.items() if feature in failure.features)
    return any(offer is None or rank <= _precedence(offer) for offer in rivals)


def _precedence(offer: Provider) -> tuple[bool, str]:
    return (offer.kind, offer.name) not in OWN_FEATURES, offer.name
