"""The command group `kairos volume`, and `kairos volume list`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import click

from kairos_app.api.client import NotFoundError
from kairos_app.cli.options import api_option, json_option
from kairos_app.cli.output import format_columns, print_json, printable
from kairos_core import ControlError
from kairos_sdk.text import format_size
from kairos_volumes.cli.backing_up import backup, disable, enable, forget
from kairos_volumes.cli.client import Backup, Document, VolumeClient, format_time, parse_claim, say
from kairos_volumes.cli.export import export, password
from kairos_volumes.cli.fetch_restic import fetch_restic
from kairos_volumes.cli.restoring import move, restore


@click.group("volume", epilog="A CLAIM is NAMESPACE/NAME, as `kairos volume list` shows it.")
def group() -> None:
    """List, back up, restore and move the volumes of applications."""


@group.command("list")
@click.argument("claim", required=False, callback=parse_claim)
@api_option
@json_option
def list_command(claim: str | None, api: str | None, as_json: bool) -> None:
    """List the volumes with their newest backups, or all backups of one CLAIM."""
    client = VolumeClient(api)
    backups = client.backups(claim or "")
    rows = list(map(_backup_row, backups)) if claim else _volume_rows(client, backups)
    if as_json:
        print_json(rows)
    elif not rows:
        say(f"No online machine has a backup of {claim}." if claim else "The cluster has no bound claims.")
    elif claim:
        cells = [(row["id"], row["node"], *_cells(row), "live" if row["live"] else "consistent") for row in rows]
        click.echo(format_columns(("BACKUP", "NODE", "SIZE", "TIME", "HOLDERS", "KIND"), cells))
    else:
        cells = [(row["claim"], row["node"], *_cells(row["backup"]), row["state"]) for row in rows]
        click.echo(format_columns(("CLAIM", "NODE", "SIZE", "NEWEST BACKUP", "HOLDERS", "STATE"), cells))
        for row in (row for row in rows if row["problem"]):
            click.echo()
            say(f"{row['claim']} {row['problem']['reason']}")
            say(f"  {row['problem']['remedy']}")


def _volume_rows(client: VolumeClient, backups: Sequence[Backup]) -> list[dict[str, Any]]:
    """Describe each volume, and each claim of which only backups are left."""
    try:
        volumes, absent = client.listing()["volumes"], "claim deleted"
    except ControlError as error:
        if isinstance(error, NotFoundError) or not backups:
            raise
        click.echo(printable(f"Only the backups are listed: {error}"), err=True)
        volumes, absent = [], "unknown"
    by_claim: dict[str, list[Backup]] = {}
    for each in backups:
        by_claim.setdefault(each.record.claim, []).append(each)
    rows = []
    for volume in volumes:
        owners, ours = volume["machines"].split(","), by_claim.pop(volume["claim"], [])
        newest = next((each for owner in owners for each in ours if str(each.record.author) == owner), None)
        row = {name: volume[name] for name in ("claim", "node", "path", "problem")}
        rows.append({**row, "state": _state(volume, newest), "backup": newest and _backup_row(newest)})
    for claim, (newest, *_) in sorted(by_claim.items()):
        rows.append(
            {"claim": claim, "node": "", "path": "", "problem": None, "state": absent, "backup": _backup_row(newest)}
        )
    return rows


def _state(volume: Document, newest: Backup | None) -> str:
    if volume["progress"]:
        return str(volume["progress"])
    if volume["is_stranded"]:
        return "stranded"
    if volume["mode"] == "no":
        return "excluded"
    if volume["problem"]:
        return "see below"
    return "ok" if newest else "waiting for the first backup"


def _backup_row(backup: Backup) -> dict[str, Any]:
    record = backup.record
    return {
        "id": record.id,
        "node": record.machine,
        **{name: getattr(record, name) for name in ("time", "size", "live", "frozen_ms")},
        "holders": sorted(backup.holders.values()),
    }


def _cells(row: Document | None) -> tuple[str, str, str]:
    return (format_size(row["size"]), format_time(row["time"]), ", ".join(row["holders"])) if row else ("", "", "")


for _command in (backup, restore, move, export, password, enable, disable, forget, fetch_restic):
    group.add_command(_command)
