"""Handles EdgeVPN's environment variables in `p2p.vpn.env`: applies the DHT switch, and reports unused ones.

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
    """Turn the DHT off if `EDGEVPNDHT` is false, and report each variable that has no effect."""
    env = tree.root.at(("p2p", "vpn", "env"))
    for name, node in (env.children if env is not None else {}).items():
        unused = f"{node.mark}: p2p.vpn.env.{show_key(name)} has no effect"
        if name == _DHT:
            _apply_dht(tree, node, unused)
        elif name in _EQUIVALENTS:
            tree.warnings.append(f"{unused}. Use {_EQUIVALENTS[name]} instead.")
        elif name in _USED:
            continue
        elif meant := _meant_by(name):
            tree.mistakes.append(f"{unused}; did you mean {meant}?")
        else:
            tree.warnings.append(f"{unused}. Remove it.")


def _apply_dht(tree: Migration, node: YamlNode, unused: str) -> None:
    """Turn the DHT off if `EDGEVPNDHT` is false. `unused` begins the message if the variable has no effect."""
    value = (node.text or "").strip().lower()
    setting = tree.root.at(_DISABLE_DHT)
    if value in _FALSE or node.value is False:
        tree.root = with_node(tree.root, _DISABLE_DHT, replace(node, value=True, text="true"))
    elif value and value not in _TRUE and node.value is not True:
        tree.mistakes.append(f'{unused}: expected "true" or "false". To turn the DHT off, set p2p.disable_dht: true.')
    elif value and setting is not None and setting.value is True:
        tree.warnings.append(f"{unused}, because p2p.disable_dht is true. Remove one of them.")


def _meant_by(name: str) -> str:
    """Return the variable with an effect of which `name` is a misspelling, or ""."""
    word = name.upper().removeprefix("EDGEVPN")
    meant = nearest(word, [each.removeprefix("EDGEVPN") for each in _USED])
    if meant is None or abs(len(meant) - len(word)) > 1:
        return ""
    return meant if meant in _USED else _DHT
