"""`kairos forward` forwards a local TCP port to a port of a node, without root or a tunnel."""

from __future__ import annotations

import socket
from pathlib import Path
from typing import Any

import click

from kairos_core import Address, ConfigError, JobHost, RootlessMember, joining_options
from kairos_core.builtin.forward.client import ForwardClient
from kairos_core.builtin.forward.manifest import ForwardingPod


def _remote(_context: click.Context, _parameter: click.Parameter, text: str) -> Address:
    try:
        return Address.parse(text)
    except ValueError:
        raise click.BadParameter(f"{text!r} is not a valid NODE:PORT (example: node-3:5432)") from None


def _local(_context: click.Context, _parameter: click.Parameter, text: str | None) -> Address | None:
    try:
        return None if text is None else Address.parse(text if ":" in text else f"127.0.0.1:{text}")
    except ValueError:
        raise click.BadParameter(f"{text!r} is not a valid [HOST:]PORT (examples: 5432, 0.0.0.0:5432)") from None


@click.command()
@click.argument("remote", metavar="NODE:PORT", callback=_remote)
@click.option("--listen", metavar="[HOST:]PORT", callback=_local, help="Where to listen.  [default: 127.0.0.1:PORT]")
@joining_options
@click.option(
    "--wait",
    type=click.FloatRange(0),
    default=30.0,
    show_default=True,
    help="Seconds to wait for the node; 0: no limit.",
)
@click.option(
    "--state",
    type=click.Path(path_type=Path, file_okay=False),
    help="Directory in which to keep this member's identity.  [default: a new one each time]",
)
@click.option("--manifest", is_flag=True, help="Print a Deployment and a Service that forward inside a cluster.")
@click.option("--image", help="With --manifest: a container image that contains kairos.")
@click.option("--name", help="With --manifest: the name of the Service.  [default: NODE]")
@click.option("--log-level", default="warning", show_default=True)
def forward(remote: Address, listen: Address | None, **given: Any) -> None:
    """Forward a local TCP port to a node, without root."""
    if not given["manifest"] and (given["image"] or given["name"]):
        raise click.UsageError("--image and --name apply only to a manifest. Add --manifest, or leave them out")
    listen = listen or Address("127.0.0.1", remote.port)
    member = RootlessMember("forward", given)
    if given["manifest"]:
        name = given["name"] or remote.host.removesuffix(".kairos")
        pod = ForwardingPod(name, given["image"] or "", remote, listen.port)
        click.echo(pod.manifest(member.cloud_config()), nl=False)
        return

    async def run(host: JobHost) -> None:
        client = ForwardClient(remote, host)
        stream = await client.reach(given["wait"] or None)
        click.echo(f"Forwarding {Address(*listener.getsockname()[:2])} to {remote}. Press Ctrl-C to stop.")
        await client.run(stream, listener)

    with _listen(listen) as listener:
        member.run(run, given["state"])


def _listen(address: Address) -> socket.socket:
    """Open the local port. Raises ConfigError."""
    family = socket.AF_INET6 if address.is_ipv6 else socket.AF_INET
    try:
        listener = socket.create_server((address.host, address.port), family=family, backlog=socket.SOMAXCONN)
    except (OSError, TypeError) as error:  # TypeError: a host name that cannot be encoded
        why = str(getattr(error, "strerror", error)).partition(" (while")[0]
        raise ConfigError(f"cannot listen on {address}: {why}. Choose a free port above 1023 with --listen") from None
    listener.setblocking(False)
    return listener
