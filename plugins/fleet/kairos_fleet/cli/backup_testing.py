"""The command `kairos backup test`."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.options import api_option, complete_nodes, json_option
from kairos_app.cli.output import format_columns, print_json, say
from kairos_app.cli.progress import timeout_option
from kairos_fleet.messages import number
from kairos_fleet.recovery.choices import Cluster, Machine
from kairos_fleet.recovery.database import NO_OBJECTS
from kairos_fleet.recovery.session import Session, Source
from kairos_sdk.errors import OperationError
from kairos_sdk.text import clean

_timeout_option = timeout_option(None, "How long to wait for other machines.  [default: no limit]")


@click.command("test")
@click.argument("backup", required=False)
@click.option("--on", "node", metavar="NODE", shell_complete=complete_nodes, help="The master that runs the test.")
@_timeout_option
@api_option
@json_option
def backup_test(
    backup: str | None, node: str | None, api: str | None, as_json: bool, timeout: float | None = None
) -> None:
    """Prove that BACKUP (an ID or a file; default: the newest) restores, without touching the cluster.

    A master starts a second, isolated API server on a copy of the backup, and reads all objects, including Secrets.
    With an external database, it only checks the backup's files, and does not connect to the database.
    """
    session = Session(ApiClient(api), "test a backup", say)
    master = _choose_master(session.cluster, node)
    if backup is not None and (os.path.exists(backup) or os.sep in backup or backup.endswith(".age")):
        file = session.backups.inspect(Path(backup))
        with session.waiting(f"the upload of {backup}"):
            source = Source(
                file.blob, file.key, [session.backups.upload(Path(backup), file.blob)], snapshot=file.snapshot
            )
    else:
        source = session.source(session.backups.choose(backup))
    name = source.blob.digest[:8]
    say(f"Testing the backup {name} on {master.name}.")
    result = _parse_test_result(session.test(master, source, timeout), master)
    if as_json:
        print_json({"id": name, "node": master.name, **result} | ({"external": True} if source.is_external else {}))
        return
    if source.is_external:
        click.echo(f"The files of the backup {name} passed the test. {NO_OBJECTS} The database was not tested.")
        return
    click.echo(format_columns(("KIND", "OBJECTS"), [(kind, str(n)) for kind, n in sorted(result["counts"].items())]))
    if result["skipped"]:
        click.echo(f"Not read, because a pod serves or converts them: {', '.join(result['skipped'])}")
    click.echo(f"The backup {name} passed the test: {result['objects']} objects of {result['kinds']} kinds were read.")


def _choose_master(cluster: Cluster, node: str | None) -> Machine:
    if any(each.alive and each.progress.state == "working" for each in cluster.machines) or cluster.is_paused:
        raise OperationError("a restore, a move or another test is in progress. Try again when it has ended")
    for master in cluster.ready_masters:
        if node is None or cluster.find(node) == master:
            return master
    problem = f"{node} is not a master that is ready" if node else "no master is ready"
    raise OperationError(f"cannot test a backup, because {problem}. See: kairos status")


def _parse_test_result(answer: str, master: Machine) -> dict[str, Any]:
    try:
        result = json.loads(answer)
        return {
            **{name: number(result, name) for name in ("objects", "kinds")},
            "counts": {clean(name): number(result["counts"], name) for name in result["counts"]},
            "skipped": [clean(name) for name in result["skipped"]],
        }
    except ValueError, LookupError, TypeError, AttributeError:
        raise OperationError(f"{master.name} has sent an invalid result of the test. Run the command again") from None
