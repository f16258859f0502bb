"""Evaluates which packets ufw allows, from its own rules file, because nft does not show iptables matches.

A rule looks like `### tuple ### allow tcp 22,8000:8010 0.0.0.0/0 any 10.0.0.0/8 in_eth0 comment=6869`, with application
profiles replaced by port numbers. Source: ufw, backend_iptables.py, _write_rules. Pure, except `read_ufw`.
"""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import ip_address, ip_network
from pathlib import Path

from kairos_sdk.host.files import read_or_empty
from kairos_sdk.host.nftables import Packet

_MARK = "### tuple ### "
_ANYWHERE = "0.0.0.0/0"


def read_ufw(root: Path = Path("/")) -> str:
    """Return the text of ufw's user rules, or "" if the file is missing or unreadable."""
    return read_or_empty(root / "etc/ufw/user.rules")


def is_let_in(rules: str, packet: Packet, *, by_default: bool) -> bool:
    """Return True if the first matching ufw rule allows the packet. If no rule matches, return `by_default`."""
    words = [line.removeprefix(_MARK).split() for line in rules.splitlines() if line.startswith(_MARK)]
    action = next((rule[0] for rule in words if _applies(rule, packet)), None)
    return by_default if action is None else action.startswith(("allow", "limit"))


def _applies(rule: Sequence[str], packet: Packet) -> bool:
    try:
        action, protocol, ports, destination, _, source, *rest = (
            word for word in rule if not word.startswith("comment=")
        )
        direction, _, interface = rest[-1].partition("_")
        return (
            not action.startswith("route:")
            and direction == "in"
            and interface in ("", packet.interface)
            and protocol in ("any", packet.protocol)
            and (ports == "any" or any(_has(each, packet.port) for each in ports.split(",")))
            and (not ip_network(destination).is_multicast or ip_address(packet.destination).is_multicast)
            and (source == _ANYWHERE or (packet.source != "" and ip_address(packet.source) in ip_network(source)))
        )
    except ValueError, IndexError:  # a rule in the format of another ufw version
        return False


def _has(ports: str, number: int) -> bool:
    first, _, last = ports.partition(":")
    return int(first) <= number <= int(last or first)
