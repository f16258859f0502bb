"""Selects the plugin providers that a node uses: the configured ones, or else those of the enabled features."""

from __future__ import annotations

from kairos_core.config import P2P, Config
from kairos_core.hookspecs import Feature
from kairos_core.registry.builtin_names import DEFAULT_OFFERS, RESERVED, feature_of, switches
from kairos_core.registry.providers import FOR_COMMANDS, Kind, Provider
from kairos_core.registry.registry import PluginRegistry

_NETWORK_ORDER: tuple[Feature, ...] = ("overlay", "elastic-ip")
"""The overlay comes first, because it provides the node's address. Networks without a feature come last."""


def selected_names(kind: Kind, config: Config, p2p: P2P, plugins: PluginRegistry) -> tuple[str, ...]:
    """Return the names of the providers of one kind (such as discovery) that a node uses, in order of use.

    Raises PluginError if a named provider is missing, or if several are installed and none is named.
    """
    if kind is Kind.DISCOVERY:
        return _discoveries(config, p2p, plugins)
    if kind is Kind.NETWORK:
        return _networks(config, p2p, plugins)
    if kind is Kind.JOB:
        essential = (offer for offer in plugins.offers(kind).values() if offer.essential)
        return tuple(dict.fromkeys(offer.name for offer in (*plugins.select(kind, p2p.plugins.jobs), *essential)))
    if kind in (Kind.PEER_SERVICE, Kind.ROUTES, Kind.ACTIONS, *FOR_COMMANDS):
        return tuple(plugins.offers(kind))
    named = {
        Kind.TRANSPORT: p2p.plugins.transport,
        Kind.LEDGER_STORE: p2p.plugins.store,
        Kind.ENGINE: p2p.plugins.engine,
    }
    offer = plugins.choose(kind, named[kind], DEFAULT_OFFERS[kind])
    return (offer.name,) if offer else ()


def _discoveries(config: Config, p2p: P2P, plugins: PluginRegistry) -> tuple[str, ...]:
    if p2p.plugins.discovery is not None:
        return tuple(offer.name for offer in plugins.select(Kind.DISCOVERY, p2p.plugins.discovery))
    is_global = switches(config, p2p)["global-discovery"]
    installed = plugins.offers(Kind.DISCOVERY).values()
    return tuple(offer.name for offer in installed if is_global or feature_of(offer) != "global-discovery")


def _networks(config: Config, p2p: P2P, plugins: PluginRegistry) -> tuple[str, ...]:
    if p2p.plugins.networks is not None:
        return tuple(offer.name for offer in plugins.select(Kind.NETWORK, p2p.plugins.networks))
    installed = plugins.offers(Kind.NETWORK).values()
    is_on = switches(config, p2p)
    rivals = ([offer for offer in installed if feature_of(offer) == each] for each in _NETWORK_ORDER if is_on[each])
    featured = (min(offers, key=_precedence).name for offers in rivals if offers)
    return (*featured, *(offer.name for offer in installed if feature_of(offer) is None))


def _precedence(offer: Provider) -> tuple[bool, str]:
    return (offer.kind, offer.name) not in RESERVED, offer.name
