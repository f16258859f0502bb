"""`kairos ping`: measures the round-trip time to a machine, and shows the path of each reply."""

from __future__ import annotations

import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.examples import examples
from kairos_app.cli.options import api_option, complete_nodes, json_option
from kairos_app.cli.output import print_json, printable
from kairos_core.errors import ControlError

INTERVAL = 1.0
"""Seconds between the starts of two pings."""


_EXAMPLES = examples(
    {
        "kairos ping node-2": "See whether the path to a machine is direct or relayed.",
        "kairos ping node-2 --count 0": "Keep pinging until Ctrl-C.",
    }
)


@click.command(epilog=_EXAMPLES)
@click.argument("node", shell_complete=complete_nodes)
@click.option(
    "--count", "-c", type=click.IntRange(0), default=3, show_default=True, help="Pings to send; 0: until Ctrl-C."
)
@api_option
@json_option
def ping(node: str, count: int, api: str | None, as_json: bool) -> None:
    """Show the round-trip time and the path to a machine.

    NODE is a machine name, a VPN address or a peer id. The agents exchange the pings, so no tunnel and no root is
    needed. To test the VPN tunnel itself, run the system's ping with the VPN address. Exits with 1 if no ping is
    answered.
    """
    client = ApiClient(api)
    results = list[Mapping[str, Any]]()
    due = 0.0
    with suppress(KeyboardInterrupt):
        while not count or len(results) < count:
            time.sleep(max(0.0, due - time.monotonic()))
            due = time.monotonic() + INTERVAL
            results.append(client.get("machines", results[0]["peer"] if results else node, "ping"))
            if not as_json:
                click.echo(printable(_line(results[-1])))
    if not results:
        raise click.Abort
    replies = [each["reply"] for each in results if each["reply"]]
    if as_json:
        machine = {key: results[0][key] for key in ("name", "peer", "address")}
        print_json({**machine, "sent": len(results), "replies": replies})
    if not replies:
        raise ControlError(f"{_name(results[0])} did not answer. Check its power, its network and its agent")


def _line(result: Mapping[str, Any]) -> str:
    machine = _name(result) + (f" ({result['address']})" if result["address"] else "")
    if (reply := result["reply"]) is None:
        return f"no reply from {machine}"
    path = f"relayed through {reply['relayed_by']}" if reply["relayed_by"] else f"direct via {reply['address']}"
    return f"pong from {machine} in {reply['milliseconds']:.1f} ms, {path}"


def _name(result: Mapping[str, Any]) -> str:
    return printable(result["name"] or result["peer"][-8:])
