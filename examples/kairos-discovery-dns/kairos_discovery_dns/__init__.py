"""Finds peers in DNS: in the SRV records `_kairos._udp.DOMAIN`, or else in the domain's own addresses."""

import click

from kairos_core import Discovery, Register, hookimpl
from kairos_discovery_dns.command import dns_peers
from kairos_discovery_dns.discovery import DnsDiscovery
from kairos_discovery_dns.settings import DnsSettings


@hookimpl
def register_discovery(register: Register[Discovery]) -> None:
    """Register the discovery `dns`."""
    register("dns", DnsDiscovery, settings=DnsSettings, section="p2p.dns_discovery")


@hookimpl
def register_commands(register: Register[click.Command]) -> None:
    """Register the command `kairos dns-peers`."""
    register("dns-peers", lambda: dns_peers)
