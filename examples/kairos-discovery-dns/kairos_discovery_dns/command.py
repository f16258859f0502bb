"""The command `kairos dns-peers`."""

import asyncio

import click

from kairos_discovery_dns.settings import DnsSettings

DEFAULT_PORT = 7373


@click.command("dns-peers")
@click.argument("domain")
@click.option("--server", default="", help="A DNS server as IP:PORT.  [default: the machine's]")
def dns_peers(domain: str, server: str) -> None:
    """List the peers that DNS names."""
    from kairos_discovery_dns.records import look_up  # noqa: PLC0415 - it costs nothing until it is used

    try:
        settings = DnsSettings(domain=domain, server=server)
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    for address in asyncio.run(look_up(settings, DEFAULT_PORT)):
        click.echo(address)
