"""The command `kairos logs`, and the part of `kairos doctor` that checks other machines."""

from __future__ import annotations

import io
import tarfile
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, nullcontext, suppress
from dataclasses import asdict
from pathlib import Path
from typing import BinaryIO

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.examples import examples
from kairos_app.cli.options import api_option, complete_nodes
from kairos_app.cli.output import printable
from kairos_app.cli.signing import Signer
from kairos_core import ControlError, Finding, Severity
from kairos_fleet.client.remote import RemoteClient
from kairos_fleet.client.rollouts import RolloutClient
from kairos_fleet.files import private
from kairos_fleet.remote.request import MAX_LINES, Query
from kairos_fleet.rollout.planning import Machine
from kairos_sdk.errors import OperationError, disk_errors

PARALLEL = 8
"""Machines that `kairos doctor --all` checks at the same time."""

Findings = list[dict[str, str]]

_EXAMPLES = examples(
    {
        "kairos logs node-2 --follow": "Follow the log of a machine's agent.",
        "kairos logs node-2 --engine --lines 500": "Print the last 500 lines of its Kubernetes log.",
    }
)


@click.command(epilog=_EXAMPLES)
@click.argument("node", shell_complete=complete_nodes)
@click.option("--engine", is_flag=True, help="Print the Kubernetes log instead of the agent's.")
@click.option("-n", "--lines", type=click.IntRange(1, MAX_LINES), default=100, show_default=True, help="Lines to show.")
@click.option("--follow", "-f", is_flag=True, help="Keep printing new lines until Ctrl-C, for up to an hour.")
@api_option
def logs(node: str, engine: bool, lines: int, follow: bool, api: str | None) -> None:
    """Print the log of another machine.

    The machine removes secrets from the log, and records the request.
    """
    client = ApiClient(api)
    remote = RemoteClient(Signer.require(client, "read a log"))
    machine = RolloutClient(client).find(node)
    query = Query(subject="engine" if engine else "agent", lines=lines, follow=follow)
    try:
        with suppress(KeyboardInterrupt), closing(remote.log(machine, query)) as log:
            for line in log if follow else list(log):  # the request would expire while a pager waits
                click.echo(printable(line.expandtabs()))
    except ControlError as error:
        raise OperationError(f"cannot read the log of {machine.name}: {error}") from None


def doctor_nodes(node: str | None, bundle: Path | None, api: str | None) -> dict[str, Findings]:
    """Return the findings of one other machine, or of all, by name. Raises KairosError."""
    client = ApiClient(api)
    remote = RemoteClient(Signer.require(client, "check another machine"))
    cluster = RolloutClient(client)
    machines = cluster.machines() if node is None else [cluster.find(node)]
    if not machines:
        raise OperationError("this agent knows no machines yet. See: kairos status")
    counts = Counter(each.name for each in machines)
    found = {}

    def check(machine: Machine) -> tuple[Findings, bytes]:
        try:
            return remote.doctor(machine, with_bundle=bundle is not None)
        except ControlError as error:
            if node is not None:
                raise OperationError(f"cannot check the machine {machine.name}: {error}") from None
            finding = Finding("remote", Severity.WRONG, f"not checked: {error}", code="not-checked")
            return [{**asdict(finding), "commands": []}], b""

    with (
        _new_file(bundle) if bundle else nullcontext() as file,
        tarfile.open(fileobj=file, mode="w:gz") if file and node is None else nullcontext() as archive,
        ThreadPoolExecutor(PARALLEL) as pool,
    ):
        for machine, (findings, data) in zip(machines, pool.map(check, machines), strict=True):
            name = machine.name if counts[machine.name] == 1 else f"{machine.name}@{machine.peer}"
            found[name] = findings
            if archive and data:  # a peer's archive is stored, and never unpacked here
                member = tarfile.TarInfo(f"kairos-bundles/{name}.tar.gz")
                member.size = len(data)
                member.mode = 0o600
                member.mtime = int(time.time())
                archive.addfile(member, io.BytesIO(data))
            elif file:
                file.write(data)
    return found


@contextmanager
def _new_file(path: Path) -> Iterator[BinaryIO]:
    """Create a file with mode 0600, and delete the file if writing fails. Raises OperationError if the file exists."""
    with disk_errors(f"write {path}"), open(path, "xb", opener=private) as file:
        try:
            yield file
        except BaseException:
            path.unlink()
            raise
    click.echo(f"written to {path}; review it before you share it", err=True)
