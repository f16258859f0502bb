"""Shows the work in progress: in the status, and before a command that touches the same machines."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING

import click

from kairos_app.cli.output import printable
from kairos_core.errors import KairosError

if TYPE_CHECKING:  # `kairos status` must start fast
    from kairos_app.api.client import ApiClient
    from kairos_app.api.status import ActivityDocument, MachineDocument, StatusDocument
    from kairos_core.model import PeerId

__all__ = ["warn_of_activities"]

MAX_NAMES = 5
"""Machines that are named for one activity. A rollout may have a thousand."""


def warn_of_activities(
    client: ApiClient,
    machines: Iterable[PeerId | str] | None = None,
    *,
    except_kind: str = "",
    is_replaced: Callable[[ActivityDocument], bool] = lambda _: False,
) -> None:
    """Name the work in progress on these machines (peer IDs; None for all) on standard error. This never fails.

    Call it after printing a plan, also for `--dry-run` and `--yes`. Activities of `except_kind` are left out, and
    so are those that the command replaces.
    """
    try:
        status = client.status()
    except KairosError:  # a warning must not stop the command, which reports an unreachable agent itself
        return
    found = [each for each in status["activities"] if each["kind"] != except_kind and not is_replaced(each)]
    if machines is not None:
        peers = set(map(str, machines))
        found = [each for each in found if peers.intersection(each["machines"])]
    if found:
        click.echo("Warning: other work is in progress on the same machines:", err=True)
        click.echo("\n".join(format_activities(found, status)), err=True)


def leaving_machines(status: StatusDocument) -> set[str]:
    """Return the peer IDs of the machines that are being removed. Their copies must not count in a plan."""
    return {peer for each in status["activities"] if each["kind"] == "removal" for peer in each["machines"]}


def format_activities(activities: Sequence[ActivityDocument], status: StatusDocument) -> Iterator[str]:
    """Yield indented lines for some activities of a status. All text is escaped."""
    machines = {each["peer"]: each for each in status["machines"]}
    for each in activities:
        state = "; ".join(filter(None, (each["state"], each["message"])))
        yield printable(f"  {each['title']}: {state}")
        rows = (
            ("Machines", _names(each["machines"], machines)),
            ("To follow it", each["follow_command"]),
            ("To stop it", each["stop_command"]),
        )
        yield from (printable(f"    {label}: {text}") for label, text in rows if text)


def _names(peers: Sequence[str], machines: Mapping[str, MachineDocument]) -> str:
    names = ", ".join(_name(peer, machines.get(peer)) for peer in peers[:MAX_NAMES])
    return f"{names} and {len(peers) - MAX_NAMES} more" if len(peers) > MAX_NAMES else names


def _name(peer: str, machine: MachineDocument | None) -> str:
    if machine is None:  # the status no longer lists a removed machine
        return peer[-8:]
    name = machine["name"] or peer[-8:]
    return name if machine["alive"] else f"{name} (offline)"
