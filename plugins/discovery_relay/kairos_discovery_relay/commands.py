"""The command `kairos relay`, which runs a relay in the foreground."""

from __future__ import annotations

import asyncio
import logging
import os
import sys

import click

from kairos_core import Address
from kairos_discovery_relay.server.dht_port import load_dht_node
from kairos_discovery_relay.server.limits import MIB, Limits
from kairos_discovery_relay.server.listening import Listen, allow_connections, load_certificate, log, run_relay

PORT = 443
"""Even restrictive networks usually allow outbound TCP to this port."""

METRICS = "127.0.0.1:7374"

WHERE = f"Address to listen on; may be repeated.  [default: port {PORT} of all addresses]"

_DEFAULT = Limits()


def _parse(text: str) -> Address:
    try:
        return Address.parse(text)
    except ValueError as error:
        raise click.BadParameter(str(error)) from None


def _parse_all(ctx: click.Context, param: click.Parameter, texts: tuple[str, ...]) -> tuple[Address, ...]:
    return tuple(map(_parse, texts))


def _parse_or_off(ctx: click.Context, param: click.Parameter, text: str) -> Address | None:
    return None if text == "off" else _parse(text)


def _check_tls_options(ctx: click.Context, param: click.Parameter, value: str | None) -> str | None:
    """Check that --tls-cert and --tls-key are given together. The check also applies to `kairos install --relay`."""
    if bool(value) is not bool(ctx.params.get("tls_cert")):
        raise click.UsageError("--tls-cert and --tls-key must be used together.")
    return value


@click.command()
@click.option("--listen", multiple=True, metavar="HOST:PORT", callback=_parse_all, help=WHERE)
@click.option(
    "--tls-cert",
    metavar="FILE",
    is_eager=True,
    help="Use TLS with this certificate, for firewalls that allow only HTTPS.",
)
@click.option("--tls-key", metavar="FILE", callback=_check_tls_options, help="The certificate's private key.")
@click.option(
    "--metrics",
    metavar="HOST:PORT",
    callback=_parse_or_off,
    default=METRICS,
    show_default=True,
    help="Address for Prometheus metrics; `off` disables them.",
)
@click.option("--no-dht", is_flag=True, help="Do not run a DHT node for p2p.bootstrap; open no UDP port.")
@click.option("--rooms", type=click.IntRange(1), default=_DEFAULT.rooms, show_default=True, help="Maximum networks.")
@click.option(
    "--members", type=click.IntRange(1), default=_DEFAULT.members, show_default=True, help="Maximum nodes per network."
)
@click.option(
    "--connections",
    type=click.IntRange(1),
    default=_DEFAULT.connections,
    show_default=True,
    help="Maximum concurrent connections.",
)
@click.option(
    "--host-connections",
    "host",
    type=click.IntRange(1),
    default=_DEFAULT.host,
    show_default=True,
    help="Maximum connections per IP address, which may be a whole site behind NAT.",
)
@click.option(
    "--rate",
    type=click.IntRange(1),
    default=round(8e-6 * _DEFAULT.rate),
    show_default=True,
    help="Rate limit per connection, in Mbit/s.",
)
@click.option(
    "--memory",
    type=click.IntRange(1),
    default=_DEFAULT.memory // MIB,
    show_default=True,
    help="Memory limit for all send queues, in MiB.",
)
def relay(
    listen: tuple[Address, ...],
    tls_cert: str | None,
    tls_key: str | None,
    metrics: Address | None,
    no_dht: bool,
    **limits: int,
) -> None:
    """Run a relay for nodes that cannot connect directly.

    The relay needs no token and cannot read the traffic, which is encrypted end to end. Run it on a host that all nodes
    can reach over TCP. On the same UDP port it serves as a DHT node for p2p.bootstrap.
    """
    _log_to_stderr()
    tls = load_certificate(tls_cert, tls_key) if tls_cert and tls_key else None
    rate = limits.pop("rate") * 125e3
    memory = limits.pop("memory") * MIB
    connections = allow_connections(limits.pop("connections"))
    bounds = Limits(connections=connections, rate=rate, memory=memory, **limits)
    dht = None if no_dht else load_dht_node()
    if dht is None and not no_dht:
        log.warning(
            "the relay cannot run a DHT node: kairos-discovery-dht is missing or too old. Use --no-dht, or run: "
            "kairos plugins install --official discovery_dht"
        )
    asyncio.run(run_relay(Listen(PORT, listen, tls, dht), bounds, metrics))


def _log_to_stderr() -> None:
    """Log one line per message, without the time under systemd (the journal adds it). Client data is never logged."""
    stamp = "" if os.environ.get("JOURNAL_STREAM") else "%(asctime)s "
    logging.basicConfig(stream=sys.stderr, format=f"{stamp}%(levelname).1s %(message)s", level=logging.INFO)
    logging.getLogger("asyncio").setLevel(logging.CRITICAL)  # asyncio logs every broken connection
