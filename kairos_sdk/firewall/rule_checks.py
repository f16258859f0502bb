"""The findings on whether the firewall's rules are loaded, and what the user's settings do to them. No I/O."""

from collections.abc import Iterator
from dataclasses import replace

from kairos_core.model import Cause, Command, Finding, FindingKind, Remedy, Severity
from kairos_sdk.firewall.rules import INSTALL_NFT, TABLE, TUNNEL_PORTS, PortFilter, is_own
from kairos_sdk.firewall.settings import includes
from kairos_sdk.host.nftables import Packet, Passage, Ruleset, first_port, passage

_CHECK = "VPN firewall"
_BLOCKS_NODES = FindingKind("vpn-firewall-blocks-nodes", cause=Cause.NONE)
_OUTSIDE = "203.0.113.1"
"""The address of sample packets from outside the VPN (RFC 5737). They are evaluated, not sent."""


def examine_closed(wanted: PortFilter, ruleset: Ruleset | None, *, has_nft: bool) -> Finding:
    """Return a finding on whether the rules are loaded, for a machine with `p2p.vpn.firewall` enabled."""
    if not has_nft:
        return Finding(
            _CHECK,
            Severity.WRONG,
            "the firewall is not loaded, so Kubernetes' ports are open: the nft command is missing",
            INSTALL_NFT,
            code="nft-missing",
        )
    if ruleset is None:
        return Finding(
            _CHECK,
            Severity.NOTE,
            "cannot check that Kubernetes' ports are closed",
            Remedy("run as root: ", Command("kairos doctor")),
            code="vpn-firewall-unreadable",
        )
    if any("rule" in entry and is_own(entry) for entry in ruleset):
        packets = {
            port: Packet(*first_port(port), "outside", _OUTSIDE, destination=_OUTSIDE) for port in wanted.inbound.ports
        }
        kept_open = [*wanted.inbound.api] if wanted.endpoints else []
        kept_open += (port for card in wanted.open_cards if card.is_public for port in card.ports)
        ports = [
            port
            for port, each in packets.items()
            if port not in kept_open
            and not includes(wanted.policy.open_ports.internet, f"{each.port}/{each.protocol}")
            and passage(ruleset, each) is not Passage.SHUT
        ]
        if not ports:
            tunnels = {port: Packet("udp", port, "outside", _OUTSIDE, destination=_OUTSIDE) for port in TUNNEL_PORTS}
            left_open = tuple(port for port, each in tunnels.items() if passage(ruleset, each) is not Passage.SHUT)
            return Finding(_CHECK, Severity.OK, str(replace(wanted, open_tunnels=left_open)))
        message = f"the nftables table {TABLE} is loaded, but it leaves {', '.join(ports)} open"
        return Finding(
            _CHECK,
            Severity.NOTE,
            message,
            "restart the agent to reload the firewall rules",
            code="vpn-firewall-incomplete",
        )
    message = f"p2p.vpn.firewall is on, but the nftables table {TABLE} is not loaded"
    return Finding(
        _CHECK,
        Severity.NOTE,
        message,
        "start or restart the agent to load the firewall rules",
        code="vpn-firewall-not-loaded",
    )


def examine_bindings(wanted: PortFilter) -> Iterator[Finding]:
    """Yield a finding if `p2p.vpn.firewall: true` blocks the other nodes, where the user's settings send them."""
    if wanted.closes_kubernetes and wanted.interface and not wanted.is_default and wanted.outside_bindings:
        settings = " and ".join(f"{name}={value}" for name, value in wanted.outside_bindings)
        message = f"with {settings}, other nodes connect to this one outside the VPN, where the firewall blocks them"
        remedy = "remove p2p.vpn.firewall: true, so that the firewall admits them there. Then restart the agent"
        yield Finding(_CHECK, Severity.WRONG, message, remedy, kind=_BLOCKS_NODES)


def examine_public_cards(loaded: PortFilter) -> Iterator[Finding]:
    """Yield a note if the other nodes connect to a public address, so that everybody can."""
    if cards := [each for each in loaded.open_cards if each.is_public and loaded.closes_kubernetes]:
        ports = ", ".join(dict.fromkeys(port for each in cards for port in each.ports))
        reasons = " and ".join(dict.fromkeys(each.reason for each in cards))
        message = f"the internet reaches {ports}, because the other nodes connect to a public address with {reasons}"
        remedy = "let Kubernetes use the VPN or a private network, or admit only the nodes in a firewall of your own"
        yield Finding(_CHECK, Severity.NOTE, message, remedy, code="kubernetes-ports-public")
