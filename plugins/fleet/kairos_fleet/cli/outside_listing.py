"""Prints the backups at a destination, for `kairos backup list DESTINATION`. It needs no cluster."""

from __future__ import annotations

import asyncio
import hashlib
import json
import time
from collections.abc import Mapping, Sequence
from typing import Any

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.output import format_columns, print_json, printable
from kairos_app.cli.token_key import find_key_of_copies
from kairos_fleet.offsite.copy import entries_of
from kairos_fleet.recovery.cluster_files import describe_cluster, read_cluster_files
from kairos_fleet.recovery.database import NO_OBJECTS
from kairos_fleet.recovery.outside import Copies, operator_keys, read_copies
from kairos_sdk.errors import OperationError
from kairos_sdk.offsite.destination import Destination
from kairos_sdk.offsite.index import Index, cluster_directory, read_index
from kairos_sdk.offsite.store import Store
from kairos_sdk.text import format_age, format_size

Row = Mapping[str, Any]


def list_outside(place: Destination, api: str | None, *, as_json: bool) -> None:
    """Print the backups of the objects and of the volumes in each copy. Raises KairosError."""
    copies = asyncio.run(_describe(_read(place, api)))
    if as_json:
        print_json(copies)
        return
    for each in copies:
        click.echo(printable(f"{each['directory']}:"))
        name = each["name"] or "unknown, because this machine cannot read its file"
        click.echo(printable(f"Cluster: {describe_cluster(name, each['peers'])}"))
        if any(backup.get("external") for backup in each["backups"]):
            click.echo(NO_OBJECTS)
        click.echo(_table(each["backups"], "kubernetes"))
        click.echo(_table(each["volumes"], "claim") if each["volumes"] else "This copy has no volumes.\n")
    click.echo(
        "To go back to a backup and the volumes of its time, without later changes: "
        "kairos restore DESTINATION --backup ID",
        err=True,
    )


def _read(place: Destination, api: str | None) -> Copies:
    """Try the operator keys first, because they need no agent or bridge."""
    try:
        return read_copies(place)
    except OperationError:
        if (token_key := find_key_of_copies(ApiClient(api))) is None:
            raise
    return read_copies(place, token_key)


async def _describe(copies: Copies) -> list[Row]:
    described: list[Row] = []
    files = await read_cluster_files(copies.place, copies.indexes, copies.keys or operator_keys(), warn=lambda _: None)
    async with Store(copies.place) as store:
        for index in copies.indexes:
            search = await read_index(store, index.cluster_uid, "volumes", copies.keys or operator_keys())
            if search.refused:
                warning = f"Warning: {search.refused[0]} is ignored. It is damaged, forged, or for another key."
                click.echo(printable(warning), err=True)
            file = files.get(index.cluster_uid)
            copy = {
                "name": file.name if file else None,
                "peers": list(file.summary.peers) if file else [],
                "directory": f"{copies.place}/{cluster_directory(index.cluster_uid)}",
                "cluster_uid": index.kubernetes_uid,
                "backups": _backups(index),
                "volumes": _volumes(search.index) if search.index else [],
            }
            described.append(copy)
    return described


def _backups(index: Index) -> list[Row]:
    return [
        {"id": each.id, "time": each.time, "size": index.files[each.file].size, "kubernetes": each.release}
        | ({"external": True} if each.is_external else {})
        for each in entries_of(index)
    ]


def _volumes(index: Index) -> list[Row]:
    """Read the index of the plugin volumes, which need not be installed. Source: docs/reference/outside-copy.md."""
    rows: list[Row] = []
    try:
        for each in index.content["backups"]:
            text = each["record"]["text"]
            record = json.loads(text)
            name = record.get("group") or hashlib.sha256(text.encode()).hexdigest()[:8]
            date = min(record.get("clock") or record["time"], 1 << 35)
            rows.append({"id": name, "time": date, "size": record["size"], "claim": record["claim"]})
    except LookupError, TypeError, ValueError, AttributeError:
        raise OperationError("this version cannot read the copy's list of volumes. Upgrade Kairos") from None
    return sorted(rows, key=lambda row: row["claim"])


def _table(rows: Sequence[Row], last: str) -> str:
    cells = []
    for row in rows:
        when = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(row["time"]))
        age = format_age(time.time() - row["time"])
        cells.append((printable(row["id"]), when, age, format_size(row["size"]), printable(row[last])))
    return format_columns(("BACKUP", "TIME", "AGE", "SIZE", last.upper()), cells) + "\n"
