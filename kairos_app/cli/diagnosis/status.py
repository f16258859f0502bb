"""`kairos status` shows the state of this node and its network; `kairos uuid` prints the node's peer id."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import click

from kairos_app.api.client import ApiClient
from kairos_app.api.clusters import ClusterNotice
from kairos_app.cli.diagnosis.status_text import format_machine, format_status, format_verbose_status, machines_of
from kairos_app.cli.examples import examples
from kairos_app.cli.options import api_option, complete_nodes, json_option, watch_option
from kairos_app.cli.output import for_selected_cluster, print_colored, print_result
from kairos_core.errors import ControlError
lazy from kairos_core.system.files import is_present

if TYPE_CHECKING:
    from kairos_app.api.status import MachineDocument, StatusDocument

STATE_DIRECTORY = Path("/var/lib/kairos")
WATCH_INTERVAL = 2.0
"""Seconds between updates of --watch."""


_EXAMPLES = examples(
    {
        "kairos status --watch": "Follow all machines until Ctrl-C.",
        "kairos status node-2": "Show the details of one machine.",
    }
)


@click.command(epilog=_EXAMPLES)
@click.argument("node", required=False, shell_complete=complete_nodes)
@click.option("--verbose", "-v", is_flag=True, help="Also show backups, counters, peer ids and each machine's message.")
@watch_option
@json_option
@api_option
def status(api: str | None, as_json: bool, watch: bool, *, node: str | None = None, verbose: bool = False) -> None:
    """Show the machines and their health.

    With NODE, show the details of one machine. NODE is a machine name, a peer id, or the last eight characters of a
    peer id.
    """
    client = ApiClient(api)
    if node is None:
        ClusterNotice.omit_warning()

    def read() -> str:
        document = client.status()
        if not watch and document["me"]["kind"] == "operator":
            from kairos_app.cli.bridges.arrivals import await_arrivals

            document = await_arrivals(client, document)
        machine = None if node is None else _find_machine(document, node)
        if as_json:
            return json.dumps(machine or document, indent=None if watch else 2)
        if machine:
            return for_selected_cluster(format_machine(machine, document))
        return for_selected_cluster(format_verbose_status(document) if verbose else format_status(document))

    if not watch:
        text = read()
        print_colored(text)
        if sys.stderr.isatty() and not as_json:
            from kairos_app.cli.sudo import print_path_note

            print_path_note(text)
        return
    with suppress(KeyboardInterrupt):  # Ctrl-C ends --watch
        _watch(read, as_json=as_json)


def _find_machine(document: StatusDocument, node: str) -> MachineDocument:
    from kairos_core.cluster.machine_lookup import MachineNames, find_machine

    return find_machine(node, machines_of(document), MachineNames.from_json)


def _watch(read: Callable[[], str], *, as_json: bool) -> None:
    """Print the text from `read` whenever the text changes. On a terminal, new text replaces the old text."""
    shown = None
    while True:
        if (text := read()) != shown:
            if not as_json:
                click.clear()
                if sys.stdout.isatty() and (notice := ClusterNotice.current()):
                    notice.show()
            print_colored(text if as_json else f"{text}\n")
            shown = text
        time.sleep(WATCH_INTERVAL)


@click.command()
@api_option
@json_option
@click.option(
    "--state",
    type=click.Path(path_type=Path, file_okay=False),
    help=f"Read the identity from this state directory, not from the agent. If no agent runs: {STATE_DIRECTORY}.",
)
def uuid(api: str | None, as_json: bool, state: Path | None) -> None:
    """Print the peer id of this machine."""
    peer = _stored_peer(state) if state else _peer(api)
    print_result({"peer": peer}, peer, as_json=as_json)


def _peer(api: str | None) -> str:
    """Return the peer id from the agent. If no agent is running and --api is not given, read the state directory."""
    try:
        return str(ApiClient(api).status()["me"]["peer"])
    except ControlError as error:
        if api or not is_present(STATE_DIRECTORY / "identity"):
            raise
        try:
            return _stored_peer(STATE_DIRECTORY)
        except ControlError as second:
            raise ControlError(f"{error} And {second}") from None


def _stored_peer(directory: Path) -> str:
    from kairos_core.crypto.identity import Identity

    path = directory / "identity"
    try:
        seed = path.read_bytes()
    except OSError as error:
        advice = "The agent creates it when it first starts."
        raise ControlError(f"cannot read the identity {path}: {error.strerror}. {advice}") from None
    if len(seed) != 32:
        raise ControlError(f"the identity {path} has {len(seed)} bytes, expected 32: restore it from a backup.")
    return str(Identity(seed).peer_id)
