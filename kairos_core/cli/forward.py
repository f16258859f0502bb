"""`kairos forward` carries a local TCP port to a port of a node, without root and without a tunnel."""

from __future__ import annotations

import asyncio
import signal
import socket
import tempfile
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from kairos_core.cli.bridge import joining_options, joining_settings, read_operator_config
from kairos_core.cli.rootless import unprivileged
from kairos_core.cli.start import first_error, operator_keys, set_up_logging
from kairos_core.errors import ConfigError, TransportError
from kairos_core.model import Address

if TYPE_CHECKING:
    from kairos_core.agent.agent import Node

_AT_THE_DOOR = (
    "the network does not let this token in by itself. Use a file from kairos create-config --renew; or run with "
    "--state DIRECTORY --wait 0, and ask the operator for: kairos admit"
)

_IN_MEMORY = Path("/dev/shm")  # noqa: S108 - only the parent of a private directory


def _remote(_context: click.Context, _parameter: click.Parameter, text: str) -> Address:
    try:
        return Address.parse(text)
    except ValueError:
        raise click.BadParameter(f"{text!r} names no machine and port. Write it like node-3:5432") from None


def _local(_context: click.Context, _parameter: click.Parameter, text: str | None) -> Address | None:
    try:
        return None if text is None else Address.parse(text if ":" in text else f"127.0.0.1:{text}")
    except ValueError:
        raise click.BadParameter(f"{text!r} is no port. Write it like 5432, or 0.0.0.0:5432") from None


@click.command()
@click.argument("remote", metavar="NODE:PORT", callback=_remote)
@click.option("--listen", metavar="[HOST:]PORT", callback=_local, help="Where to listen.  [default: 127.0.0.1:PORT]")
@joining_options
@click.option(
    "--wait", type=click.FloatRange(0), default=30.0, show_default=True, help="Seconds to find the node; 0: for ever."
)
@click.option(
    "--state",
    type=click.Path(path_type=Path, file_okay=False),
    help="Keep this member's identity there.  [default: a new one each time]",
)
@click.option("--manifest", is_flag=True, help="Print a Deployment and a Service that forward inside a cluster.")
@click.option("--image", help="With --manifest: a container image that has kairos.")
@click.option("--name", help="With --manifest: the name of the Service.  [default: NODE]")
@click.option("--log-level", default="warning", show_default=True)
def forward(remote: Address, listen: Address | None, **given: Any) -> None:
    """Carry a local TCP port to a port of a node, without root and without a tunnel."""
    from kairos_core.agent.assembly import network_block
    from kairos_core.config import plain_hostname
    from kairos_core.registry.registry import load_plugins

    if not given["manifest"] and (given["image"] or given["name"]):
        raise click.UsageError("--image and --name describe a manifest. Add --manifest, or leave them out")
    listen = listen or Address("127.0.0.1", remote.port)
    plugins = load_plugins()
    # An agent on this machine keeps its port and its name to itself.
    any_port = {"transport": {"port": 0}} if "p2p.transport" in plugins.sections() else {}
    flags = {
        "hostname": plain_hostname(f"forward-{socket.gethostname()}"),
        "p2p": {**dict(joining_settings(given)), **any_port},
    }
    config = read_operator_config("forward", given, flags, plugins)
    p2p = network_block(config)
    if given["manifest"]:
        from kairos_core.cli.forward_manifest import ForwardingPod

        name = given["name"] or remote.host.removesuffix(".kairos")
        click.echo(ForwardingPod(name, given["image"] or "", remote, listen.port).manifest(p2p), nl=False)
        return
    from kairos_core.agent.agent import Node

    set_up_logging(p2p.loglevel)
    config = unprivileged(config)
    with _listen(listen) as listener, _state_directory(given["state"]) as directory:
        state = Path(directory, "forward")
        node = Node(config, load_plugins(p2p.plugins.disabled), state, "operator", operator_keys(config))
        _run(node, remote, listener, given["wait"])


def _state_directory(kept: Path | None) -> AbstractContextManager[Path | str]:
    """Return the directory for the identity: unless it is to be kept, one in memory that goes at the end."""
    if kept is not None:
        return nullcontext(kept)
    return tempfile.TemporaryDirectory(prefix="kairos-forward-", dir=_IN_MEMORY if _IN_MEMORY.is_dir() else None)


def _listen(address: Address) -> socket.socket:
    """Open the local port. Raises ConfigError."""
    family = socket.AF_INET6 if address.is_ipv6 else socket.AF_INET
    try:
        listener = socket.create_server((address.host, address.port), family=family, backlog=socket.SOMAXCONN)
    except (OSError, TypeError) as error:  # the latter: a host that cannot be encoded
        why = str(getattr(error, "strerror", error)).partition(" (while")[0]
        raise ConfigError(f"cannot listen on {address}: {why}. Choose a free port above 1023 with --listen") from None
    listener.setblocking(False)
    return listener


def _run(node: Node, remote: Address, listener: socket.socket, wait: float) -> None:
    """Forward until a signal comes. Raises KairosError, as when the machine is not reached in time."""
    from kairos_core.forward.client import ForwardClient

    failures: list[TransportError] = []

    async def serve(_node: Node) -> None:
        task = asyncio.current_task()
        assert task is not None
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            if number is not signal.SIGHUP or signal.getsignal(number) is not signal.SIG_IGN:  # nohup(1)
                asyncio.get_running_loop().add_signal_handler(number, task.cancel)
        caller = ForwardClient(remote, node.driver, node.sessions, node.job_host.members)
        try:
            stream = await caller.reach(wait or None)
        except TransportError as error:
            # Raised only after the node has left: one that ends by an error stays in the others' tables.
            failures.append(TransportError(_AT_THE_DOOR) if node.doorkeeper and node.doorkeeper.waiting else error)
            return
        click.echo(f"Forwarding {Address(*listener.getsockname()[:2])} to {remote}. End it with Ctrl-C.")
        await caller.run(stream, listener)

    try:
        asyncio.run(node.run(serve))
    except ExceptionGroup as group:
        raise first_error(group) from group
    if failures:
        raise failures[0]
    if node.has_left:
        raise TransportError("this forward was put out of the network. Ask its operator for a new configuration file")
