"""The command group `kairos volume`, and `kairos volume list`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import click

from kairos_app.cli.examples import examples
from kairos_app.cli.group import CommandGroup
from kairos_app.cli.options import api_option, json_option
from kairos_app.cli.output import format_columns, print_json, print_line, printable
from kairos_sdk.text import format_size
from kairos_volumes import orders
from kairos_volumes.catalog.backups import Backup, Document, format_time
from kairos_volumes.catalog.origins import Origins, by_claim
from kairos_volumes.cli.backing_up import backup, disable, enable, forget
from kairos_volumes.cli.cancelling import cancel
from kairos_volumes.cli.client import VolumeClient, parse_claim
from kairos_volumes.cli.export import export, password
from kairos_volumes.cli.fetch_restic import fetch_restic
from kairos_volumes.cli.fetching import fetch, files
from kairos_volumes.cli.restoring import move, restore
from kairos_volumes.cli.survey import survey
from kairos_volumes.outside_claims import CopiedClaim, claims_in
from kairos_volumes.record import Record

_UNVERIFIED = "unverified"

_EXAMPLES = examples(
    {
        "kairos volume restore shop/db": "Restore the claim db of the namespace shop from its newest backup.",
        "kairos volume move shop/db node-2": "Move it to another node, without losing a write.",
    },
    note="A CLAIM is NAMESPACE/NAME, as `kairos volume list` shows it.",
)


@click.group("volume", cls=CommandGroup, epilog=_EXAMPLES)
def group() -> None:
    """List, back up, restore and move the volumes of applications."""


@group.command("list")
@click.argument("claim", required=False, callback=parse_claim)
@api_option
@json_option
def list_command(claim: str | None, api: str | None, as_json: bool) -> None:
    """List the volumes with their newest backups, or all backups of one CLAIM."""
    client = VolumeClient(api)
    origins, backups, unlisted = survey(client, claim or "")
    outside = claims_in(client.outside)
    if unlisted:
        click.echo(printable(f"Only the backups are listed: {unlisted}"), err=True)
    if claim:
        rows = [_backup_row(origins, each) for each in backups]
    else:
        rows = _volume_rows(origins, backups, "unknown" if unlisted else "claim deleted")
        rows = _with_outside(rows, outside, "unknown" if unlisted else "claim deleted")
    if as_json:
        print_json(rows)
    elif not rows:
        print_line(f"No online machine has a backup of {claim}." if claim else "The cluster has no bound claims.")
    elif claim:
        _print_backups(rows, origins.names)
    else:
        _print_volumes(rows)
    if not as_json and (copied := outside.get(claim or "")):
        print_line(f"The newest backup in the copy outside the cluster is from {format_time(copied.time)}.")


def _print_backups(rows: Sequence[Document], names: Mapping[str, str]) -> None:
    cells = [(row["id"], names.get(row["node"], row["node"]), *_cells(row), _kind_cell(row)) for row in rows]
    click.echo(format_columns(("BACKUP", "NODE", "SIZE", "TIME", "HOLDERS", "KIND"), cells))
    notes = []
    if newest := next((row for row in rows if row["missing"] and row["is_credible"]), None):
        notes.append(f"The backup {newest['id']} is incomplete: {newest['missing']}")
    breaks = {row["before_break"]: row["break_reason"] for row in rows if row["break_reason"] and row["is_credible"]}
    notes += [f"The data has a break after the backup {name}: {reason}" for name, reason in breaks.items()]
    if any(_kind_cell(row) == _UNVERIFIED for row in rows):
        notes.append("An unverified backup is from a machine that Kubernetes does not name as an owner of this volume.")
    if any(row["node"] == row["author"] and row["author"] not in names for row in rows):
        notes.append("A peer ID stands for a machine that is no longer in the cluster.")
    if notes:
        click.echo()
    for note in notes:
        print_line(note)


def _kind_cell(row: Document) -> str:
    if row["is_of_deleted_claim"]:
        return f"{row['kind']}, of a deleted claim"
    if not row["is_credible"]:
        return _UNVERIFIED
    return f"{row['kind']}, after a break" if row["break_reason"] else str(row["kind"])


def _print_volumes(rows: Sequence[Document]) -> None:
    cells = [(row["claim"], row["node"], *_newest_cells(row), row["state"]) for row in rows]
    click.echo(format_columns(("CLAIM", "NODE", "SIZE", "NEWEST BACKUP", "HOLDERS", "STATE"), cells))
    if groups := sorted({tuple(row["group"]) for row in rows if row["group"]}):
        click.echo()
    for claims in groups:
        print_line(f"Backed up together: {', '.join(claims)}")
    for row in (row for row in rows if row["problem"]):
        click.echo()
        print_line(f"{row['claim']} {row['problem']['reason']}")
        print_line(f"  {row['problem']['remedy']}")
    for row in (row for row in rows if row["failure"]):
        click.echo()
        print_line(f"The last restore or move of {row['claim']} has changed nothing: {row['failure']}")


def _volume_rows(origins: Origins, backups: Sequence[Backup], absent: str) -> list[dict[str, Any]]:
    """Describe each volume, and each claim of which only backups are left. `absent` is the state of the latter."""
    found = by_claim(backups)
    groups: dict[str, list[str]] = {}
    for claim, volume in sorted(origins.volumes.items()):
        if volume.get("freeze_group"):
            groups.setdefault(volume["freeze_group"], []).append(claim)
    rows = []
    for claim, volume in origins.volumes.items():
        newest = origins.newest(found.pop(claim, []))
        row = {name: volume[name] for name in ("claim", "node", "path", "problem")}
        row["state"] = _state(volume, newest)
        row["failure"] = _failure(volume)
        row["backup"] = newest and _backup_row(origins, newest)
        row["group"] = groups.get(volume.get("freeze_group", ""), [])
        rows.append(row)
    for claim, left in sorted(found.items()):
        newest = origins.newest(left)
        row = {"claim": claim, "node": "", "path": "", "problem": None, "failure": ""}
        row["state"] = absent if newest else _UNVERIFIED
        row["backup"] = _backup_row(origins, newest or left[0])
        row["group"] = []
        rows.append(row)
    return rows


def _with_outside(rows: Sequence[Document], outside: Mapping[str, CopiedClaim], absent: str) -> list[dict[str, Any]]:
    """Add the claims that only the outside copy has, and describe each claim's newest backup there."""
    empty: Document = {"node": "", "path": "", "problem": None, "failure": "", "backup": None, "group": []}
    others = sorted(outside.keys() - {row["claim"] for row in rows})
    described = []
    for row in (*rows, *({"claim": claim, **empty, "state": absent} for claim in others)):
        copied = outside.get(row["claim"])
        described.append({**row, "outside_copy": copied and {"time": copied.time, "size": copied.size}})
    return described


def _newest_cells(row: Document) -> tuple[str, str, str]:
    if row["outside_copy"] and not row["backup"]:
        return _cells({**row["outside_copy"], "holders": ["outside copy"]})
    return _cells(row["backup"])


def _failure(volume: Document) -> str:
    """Return why the last restore or move has changed nothing, or "". With --no-wait, no command has printed this."""
    outcome = volume.get("restore", "").partition(" ")[2]
    word, _, message = outcome.partition(" ")
    has_failed = word in (orders.FAILED, orders.CANCELLED, orders.WOULD_REPLACE, orders.WOULD_LEAVE)
    return str(message) if has_failed and not volume["progress"] else ""


def _state(volume: Document, newest: Backup | None) -> str:
    if volume["progress"]:
        return str(volume["progress"])
    if volume.get("is_lost"):
        return "lost"
    if volume["is_stranded"]:
        return "stranded"
    if volume["mode"] == "no":
        return "excluded"
    if volume["problem"]:
        return "see below"
    return "ok" if newest and newest.record.uid == volume["uid"] else "waiting for the first backup"


def _backup_row(origins: Origins, backup: Backup) -> dict[str, Any]:
    record = backup.record
    return {
        "id": record.id,
        "node": origins.author_of(backup),
        "time": record.date,
        **{name: getattr(record, name) for name in ("size", "live", "frozen_ms")},
        "holders": sorted(backup.holders.values()),
        "kind": _kind(record),
        **{name: getattr(record, name) for name in ("digest", "group", "missing", "break_reason", "before_break")},
        "author": str(record.author),
        "is_by_owner": origins.is_by_owner(backup),
        "is_credible": origins.is_credible(backup),
        "is_of_deleted_claim": origins.is_of_deleted_claim(backup),
    }


def _kind(record: Record) -> str:
    if record.missing:
        return "incomplete"
    if record.has_dump:
        return "dump"
    return "live" if record.live else "consistent"


def _cells(row: Document | None) -> tuple[str, str, str]:
    return (format_size(row["size"]), format_time(row["time"]), ", ".join(row["holders"])) if row else ("", "", "")


for _command in (backup, restore, move, cancel, files, fetch, export, password, enable, disable, forget, fetch_restic):
    group.add_command(_command)
