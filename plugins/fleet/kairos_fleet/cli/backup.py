"""The command `kairos backup`."""

from __future__ import annotations

import os
import tempfile
import time
from pathlib import Path

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.examples import examples
from kairos_app.cli.group import CommandGroup
from kairos_app.cli.offsite_access import ask_destination, service_options
from kairos_app.cli.options import api_option, json_option
from kairos_app.cli.output import format_columns, print_json, print_line, printable
from kairos_app.cli.progress import timeout_option
from kairos_fleet.backup.record import Break, Record
from kairos_fleet.cli.backup_mirror import mirror
from kairos_fleet.cli.backup_testing import backup_test
from kairos_fleet.cli.outside_listing import list_outside
from kairos_fleet.client.backups import BackupClient, BackupFile, MissingKeyError
from kairos_fleet.recovery.database import NO_OBJECTS
from kairos_fleet.recovery.outside import absolute
from kairos_sdk.errors import OperationError
from kairos_sdk.retention import MANUAL_DAYS
from kairos_sdk.text import format_age, format_size

VOLUMES = "Backups contain the cluster's objects and keys. For the data in volumes, see: kairos volume list"

_WITH_DATABASE = f"{NO_OBJECTS} Back up the database yourself. For the data in volumes, see: kairos volume list"

_timeout_option = timeout_option(None, "How long to wait for other machines.  [default: no limit]")

_EXAMPLES = examples(
    {
        "kairos backup create": "Take a backup now.",
        "kairos backup download --output cluster.age": "Save the newest backup as an encrypted file.",
    },
    note=VOLUMES,
)


@click.group("backup", cls=CommandGroup, epilog=_EXAMPLES)
def group() -> None:
    """List, create, test and download backups of the cluster."""


@group.command("list")
@click.argument("destination", required=False)
@service_options
@click.option("--outside", "only_outside", is_flag=True, help="Show only the copy outside the cluster, and its age.")
@api_option
@json_option
def list_backups(
    api: str | None, as_json: bool, only_outside: bool = False, destination: str | None = None, **service: str
) -> None:
    """List the backups, newest first, and the machines that hold them.

    With DESTINATION (s3://BUCKET/PREFIX or a directory), list those of the objects and the volumes in that outside
    copy. This needs the operator key, or else the cluster's file, but no cluster.
    """
    if destination is not None:
        list_outside(ask_destination(absolute(destination), **service), api, as_json=as_json)
        return
    if any(service.values()):
        raise click.UsageError("--endpoint, --region and --ca need the DESTINATION too.")
    backups = BackupClient(ApiClient(api))
    if only_outside:
        state = backups.outside_copy()
        summary = state["summary"] or "none. To set one up, see: kairos backup mirror --help"
        _print_result(printable(f"Outside copy: {summary}"), state, as_json=as_json)
        return
    if as_json:
        print_json([{name: value for name, value in each.items() if name != "record"} for each in backups.documents()])
        return
    listing, outside = backups.listing_with_outside_copy()
    rows = [
        (
            each.record.id,
            _format_time(each.record.time),
            format_age(time.time() - each.record.time),
            format_size(each.record.blob.size),
            each.record.snapshot.version,
            (", ".join(each.names) or "no holder answers") + (" (after a break)" if each.record.data_break else ""),
        )
        for each in listing
    ]
    headings = ("BACKUP", "TIME", "AGE", "SIZE", "KUBERNETES", "COPIES")
    if rows:
        click.echo(format_columns(headings, rows))
    else:
        print_line("There is no backup yet. Take one: kairos backup create")
    if listing and (data_break := listing[0].record.data_break):
        print_line(_describe_break(data_break))
    if outside:
        print_line(f"Outside copy: {outside}")
    click.echo(_contents(listing[0].record) if listing else VOLUMES, err=True)


@group.command("create")
@click.option(
    "--accept", is_flag=True, help="After the cluster has gone back in time, take the present state as right."
)
@_timeout_option
@api_option
@json_option
def create(api: str | None, as_json: bool, timeout: float | None = None, accept: bool = False) -> None:
    """Take a backup now, which is kept for 30 days. Needs the operator key, except on a master."""
    listed = BackupClient(ApiClient(api), timeout).create(is_manual=True, accepts=accept)
    record = listed.record
    text = f"Backup {record.id}: {format_size(record.blob.size)}, stored on {', '.join(listed.names)}."
    if record.is_manual:
        text += f" It is kept for {MANUAL_DAYS} days."
    copies = [{"peer": str(peer), "name": name} for peer, name in zip(listed.copies, listed.names, strict=True)]
    document = {"id": record.id, "time": record.time, "size": record.blob.size, "copies": copies}
    _print_result(
        f"{text} {_contents(record)}",
        document | ({"omitted": record.omitted} if record.omitted else {}),
        as_json=as_json,
    )
    if record.data_break:
        click.echo(f"Warning: {_describe_break(record.data_break)}", err=True)
    if record.ended_break and not record.ended_break.is_outside:
        kept = f"The backup {record.ended_break.id}, from before the cluster went back, is kept for {MANUAL_DAYS} days."
        click.echo(f"The present state now counts as the right one. {kept}", err=True)
    if record.omitted:
        click.echo(f"Warning: the backup does not include {record.omitted}. Keep your own copy.", err=True)
    if not set(listed.copies) - {record.master}:
        click.echo(
            "Warning: the backup is stored only on the master so far. Save a copy with: kairos backup download",
            err=True,
        )


@group.command("verify")
@click.argument("backup", required=False)
@_timeout_option
@api_option
@json_option
def verify(backup: str | None, api: str | None, as_json: bool, timeout: float | None = None) -> None:
    """Check every copy of BACKUP (an ID; default: the newest), and decrypt it. BACKUP may also be a file."""
    backups = BackupClient(ApiClient(api), timeout)
    if backup and os.path.isfile(backup):
        file = backups.inspect(Path(backup))
        _print_result(_describe(file), {"id": file.blob.digest[:8], "copies": [], "decrypted": True}, as_json=as_json)
        return
    record = backups.choose(backup).record
    results = backups.check_copies(record)
    if not as_json:
        click.echo(format_columns(("HOLDER", "COPY"), [(name, problem or "intact") for name, problem in results]))
    bad = sum(bool(problem) for _, problem in results)
    decrypted = _decrypt(backups, record) if bad < len(results) else None
    if as_json:
        copies = [{"name": name, "problem": problem or ""} for name, problem in results]
        print_json({"id": record.id, "copies": copies, "decrypted": decrypted is not None})
    elif decrypted is not None:
        click.echo(_describe(decrypted))
    if bad:
        advice = "Take a new backup with: kairos backup create"
        raise OperationError(f"{bad} of {len(results)} copies of the backup {record.id} failed the check. {advice}")


def _decrypt(backups: BackupClient, record: Record) -> BackupFile | None:
    try:
        key = backups.key(record)
    except MissingKeyError as error:
        click.echo(f"Note: the content of the backup was not checked, because {error}", err=True)
        return None
    with tempfile.TemporaryDirectory(prefix="kairos-backup-") as directory:
        backups.download(record, Path(directory, "backup.age"))
        return backups.inspect(Path(directory, "backup.age"), key)


@group.command("download")
@click.argument("backup", required=False)
@click.option("--output", "-o", type=click.Path(path_type=Path, dir_okay=False), help="[default: kairos-TIME-ID.age]")
@_timeout_option
@api_option
@json_option
def download(
    backup: str | None, output: Path | None, api: str | None, as_json: bool, timeout: float | None = None
) -> None:
    """Save BACKUP (an ID; default: the newest) as an encrypted file, and print the file's name."""
    backups = BackupClient(ApiClient(api), timeout)
    record = backups.choose(backup).record
    path = output or Path(f"kairos-{time.strftime('%Y%m%d-%H%M%S', time.gmtime(record.time))}-{record.id}.age")
    if path.exists() and not path.is_file():
        raise OperationError(f"{path} is not a regular file. Give --output the name of a file")
    backups.download(record, path)
    _print_result(str(path), {"id": record.id, "file": str(path)}, as_json=as_json)
    if record.snapshot.is_external:
        click.echo(NO_OBJECTS, err=True)


@group.command("key")
@click.argument("backup", required=False)
@api_option
@json_option
def key(backup: str | None, api: str | None, as_json: bool) -> None:
    """Print the secret age key that opens only BACKUP (an ID or a file; default: the newest)."""
    backups = BackupClient(ApiClient(api))
    is_file = backup is not None and os.path.isfile(backup)
    secret = backups.inspect(Path(backup or "")).key if is_file else backups.key(backups.choose(backup).record)
    _print_result(secret, {"key": secret}, as_json=as_json)


group.add_command(backup_test)
group.add_command(mirror)
group.aliases = {"restore": "restore"}


def _print_result(text: str, document: object, *, as_json: bool) -> None:
    if as_json:
        print_json(document)
    else:
        click.echo(text)


def _describe_break(data_break: Break) -> str:
    return f"The cluster has gone back to an earlier state after the backup {data_break.id}. See: kairos status"


def _contents(record: Record) -> str:
    return _WITH_DATABASE if record.snapshot.is_external else VOLUMES


def _describe(file: BackupFile) -> str:
    snapshot = file.snapshot
    text = (
        f"The backup {file.blob.digest[:8]} is intact: taken {_format_time(file.time)} on {snapshot.node_name}, "
        f"{snapshot.engine} {snapshot.version} ({snapshot.kind}), cluster UID {snapshot.cluster_uid}."
    )
    return f"{text} {NO_OBJECTS}" if snapshot.is_external else text


def _format_time(unix: int) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(unix))
