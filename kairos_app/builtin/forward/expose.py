"""`kairos expose` lets the members of a network forward to one TCP address, without root or a tunnel."""

from __future__ import annotations

import asyncio
import socket
from typing import Any

import click

from kairos_app.builtin.forward.key_file import key_option
from kairos_app.builtin.forward.manifest import ExposingPod, require_service_name
from kairos_app.builtin.forward.server import Destination, ForwardServer
from kairos_app.builtin.forward.wire import EXPOSED, Reason
from kairos_app.cli.bridge import joining_options
from kairos_app.cli.options import cluster_option
from kairos_app.cli.output import print_line, printable
from kairos_app.cli.rootless_member import RootlessMember
from kairos_core import Address, JobHost, PeerService, PortRanges, Stream

RESOLVE_INTERVAL = 5.0
"""Seconds between two lookups of the host's name, whose address may change."""


class Exposure(PeerService):
    """Serves forwards to one fixed target, and refuses all others."""

    def __init__(self, name: str, target: Address) -> None:
        self._name = name
        self._target = target
        self._address: Address | Reason = Reason.NO_TARGET
        self._server: ForwardServer | None = None

    async def serve(self, stream: Stream, host: JobHost) -> None:
        self._server = self._server or ForwardServer(host, PortRanges.parse([self._target.port]))
        await self._server.serve(stream, Destination(str(self._target), lambda _: self._address))

    async def run(self, host: JobHost) -> None:
        """Announce the target to the members, and follow its address until cancelled."""
        problem = await self._resolve("")
        host.publish(EXPOSED, {"port": self._target.port})
        print_line(f"Exposing {self._target}. To reach it: kairos forward {self._name}:{self._target.port}")
        while True:
            await asyncio.sleep(RESOLVE_INTERVAL)
            problem = await self._resolve(problem)

    async def _resolve(self, last_problem: str) -> str:
        """Look up the target. After a failure, keep its last address, and return the warning."""
        host = self._target.host
        port = self._target.port
        try:
            found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError) as error:
            if (problem := f"Warning: cannot resolve {host}: {error}. Trying again") != last_problem:
                click.echo(printable(problem), err=True)
            return problem
        _, _, _, _, address = min(found, key=lambda each: each[0] != socket.AF_INET)
        self._address = Address(str(address[0]), port)
        return ""


def _target(_context: click.Context, _parameter: click.Parameter, text: str) -> Address:
    try:
        return Address.parse(text)
    except ValueError:
        raise click.BadParameter(f"{text!r} is not a valid HOST:PORT (example: db.shop:5432)") from None


@click.command()
@click.argument("target", metavar="HOST:PORT", callback=_target)
@click.option("--name", required=True, help="The name by which members reach it: kairos forward NAME:PORT.")
@joining_options
@cluster_option
@key_option()
@click.option("--manifest", is_flag=True, help="Print a Secret and a Deployment that expose it from inside a cluster.")
@click.option("--image", help="With --manifest: a container image that contains kairos.")
@click.option("--log-level", default="warning", show_default=True)
def expose(target: Address, name: str, key: bytes | None, **given: Any) -> None:
    """Offer one TCP address to a network, without root.

    HOST is any name or address that this machine or pod reaches, such as a Service of another cluster.
    """
    if given["image"] and not given["manifest"]:
        raise click.UsageError("--image applies only to a manifest. Add --manifest, or leave it out")
    require_service_name(name)
    member = RootlessMember("expose", given, name=name)
    if given["manifest"]:
        click.echo(ExposingPod(name, given["image"] or "", target).manifest(member.cloud_config(), key), nl=False)
        return
    exposure = Exposure(name, target)
    member.run(exposure.run, key=key, peer_services={"forward": exposure})
