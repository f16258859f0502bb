"""Handles EdgeVPN's environment variables in `p2p.vpn.env`: applies the DHT switch, and warns about unused ones.

Source of the names: mudler/edgevpn, cmd/main.go and cmd/util.go.
"""

from __future__ import annotations

from dataclasses import replace

from kairos_core.config.error_messages import nearest
from kairos_core.config.migration import Migration
from kairos_core.yaml.tree import YamlNode, show_key, with_node

_DHT = "EDGEVPNDHT"

_USED = ("ADDRESS", "DHCP", "ROUTER", _DHT)

_FALSE = ("false", "f", "0")
_TRUE = ("true", "t", "1")

_DISABLE_DHT = ("p2p", "disable_dht")

_EQUIVALENTS = {
    "DNSADDRESS": "p2p.dns",
    "EDGEVPNBOOTSTRAPPEERS": "p2p.bootstrap or p2p.peers",
    "EDGEVPNAUTORELAYPEERS": "p2p.relays",
    "EDGEVPNLOGLEVEL": "p2p.loglevel",
    "EDGEVPNMDNS": "p2p.plugins.discovery",
    "EDGEVPNMTU": "p2p.vpn.mtu",
    "EDGEVPNNATMAP": "p2p.plugins.discovery",
    "EDGEVPNTOKEN": "p2p.network_token",
    "EGRESS": "p2p.vpn.exit_node",
    "IFACE": "p2p.vpn.interface",
}
"""The setting to use instead of each of these unsupported variables."""


def apply_edgevpn_env(tree: Migration) -> None:
    """Turn the DHT off if `EDGEVPNDHT` is false, and add a warning for each variable that has no effect."""
    env = tree.root.at(("p2p", "vpn", "env"))
    for name, node in (env.children if env is not None else {}).items():
        if problem := _apply_dht(tree, node) if name == _DHT else _advice_if_unused(name):
            tree.warnings.append(f"{node.mark}: p2p.vpn.env.{show_key(name)} has no effect{problem}")


def _apply_dht(tree: Migration, node: YamlNode) -> str:
    """Turn the DHT off if `EDGEVPNDHT` is false. If the variable has no effect, return the reason."""
    value = (node.text or "").strip().lower()
    setting = tree.root.at(_DISABLE_DHT)
    if value in _FALSE or node.value is False:
        tree.root = with_node(tree.root, _DISABLE_DHT, replace(node, value=True, text="true"))
    elif value not in _TRUE and node.value is not True:
        return ': expected "true" or "false". To turn the DHT off, set p2p.disable_dht: true.'
    elif setting is not None and setting.value is True:
        return ", because p2p.disable_dht is true. Remove one of them."
    return ""


def _advice_if_unused(name: str) -> str:
    if name in _USED:
        return ""
    if name in _EQUIVALENTS:
        return f". Use {_EQUIVALENTS[name]} instead."
    meant = nearest(name.upper().removeprefix("EDGEVPN"), [each.removeprefix("EDGEVPN") for each in _USED])
    if meant is None or abs(len(meant) - len(name.upper().removeprefix("EDGEVPN"))) > 1:
        return ". Remove it."
    suggestion = meant if meant in _USED else _DHT
    return f"; did you mean {suggestion}?"
