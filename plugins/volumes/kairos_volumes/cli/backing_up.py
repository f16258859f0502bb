"""The commands that take backups, schedule them, and delete them."""

from __future__ import annotations

import secrets
import time

import click

from kairos_app.cli.options import api_option
from kairos_app.cli.progress import duration_option, wait_option
from kairos_core import ControlError
from kairos_volumes.cli.client import Backup, Document, VolumeClient, confirm, format_time, parse_claim, say

claim_argument = click.argument("claim", callback=parse_claim)
yes_option = click.option("--yes", "-y", is_flag=True, help="Do not ask for confirmation.")


@click.command()
@claim_argument
@wait_option("6h", "How long to wait. The backup continues afterwards.")
@api_option
def backup(claim: str, wait: float, api: str | None) -> None:
    """Back up a volume now. Its pods pause briefly."""
    client = VolumeClient(api)
    take_backup(client, client.find(claim)[0], wait)


def take_backup(client: VolumeClient, volume: Document, wait: float) -> Backup:
    """Order a backup, wait for it, and print the result. Raises KairosError."""
    claim, owner, order = volume["claim"], volume["machines"].partition(",")[0], secrets.token_hex(4)
    if volume["is_switching"]:
        raise ControlError(f"{claim} is being restored. See: kairos volume list")
    if not owner and not volume["node"]:
        raise ControlError(f"no pod has used {claim} yet, so it has no data")
    if volume["is_stranded"] or not volume["is_online"]:
        raise ControlError(
            f"the machine with the data of {claim} is not online. If it is lost: kairos volume restore {claim}"
        )
    client.orders("back up a volume")("backup", claim, [order, owner])

    def is_done(latest: Document) -> bool:
        if not latest["is_online"] or (latest["report"] is None and (latest["problem"] or {}).get("is_wrong")):
            raise ControlError(f"{volume['node']} is offline, or does not run the plugin volumes. See: kairos status")
        return bool(latest["report"] and latest["report"]["order"] == order)

    report = client.wait(claim, is_done, "backing up", wait)["report"]
    mine = (each for each in client.backups(claim) if (str(each.record.author), each.record.order) == (owner, order))
    if (taken := next(mine, None)) is None:
        raise ControlError(f"cannot back up {claim}: {report['error'] or 'no holder lists the backup'}")
    record = taken.record
    pause = f" Its pods paused for {record.frozen_ms / 1000:.2f} s." if record.frozen_ms else ""
    say(f"Backup {taken} of {claim} is stored on {', '.join(sorted(taken.holders.values()))}.{pause}")
    if report["error"]:
        say(f"A copy is missing. {report['error']}")
    if record.live:
        say(f"It may be inconsistent, because {record.live}.")
    return taken


@click.command()
@yes_option
@api_option
def enable(yes: bool, api: str | None) -> None:
    """Turn the regular backups of volumes on."""
    client = VolumeClient(api)
    send = client.orders("turn on backups of volumes")
    say("Each node will back up its local volumes regularly, by default every hour.")
    say("- The pods of a volume pause while its changed files are read, by default for 10 s at most.")
    say("- Two other machines hold each backup. By default, each uses up to 50 GB of its disk for all of them.")
    confirm("Turn on backups of volumes?", yes=yes)
    send("enable", "", True)
    say("Backups of volumes are on, except on machines with p2p.volumes.enable: false. See: kairos volume list")


@click.command()
@api_option
def disable(api: str | None) -> None:
    """Turn the regular backups of volumes off. Existing backups stay."""
    VolumeClient(api).orders("turn off backups of volumes")("enable", "", False)
    say("Backups of volumes are off. To turn them on again: kairos volume enable")


@click.command()
@claim_argument
@duration_option("--older-than", default="0s", help="Keep the backups that are younger than this.")
@yes_option
@api_option
def forget(claim: str, older_than: float, yes: bool, api: str | None) -> None:
    """Delete the backups of a claim from all machines, also from those that are offline now."""
    client, before = VolumeClient(api), max(time.time() - older_than, 0)
    send, backups = client.orders("delete backups"), client.backups(claim)
    if not (count := sum(each.record.time <= before for each in backups)):
        raise ControlError(f"no online machine has a backup of {claim} from before {format_time(before)}")
    say(f"This deletes {count} of the {len(backups)} backups of {claim}: all from before {format_time(before)}.")
    confirm("Delete them permanently?", yes=yes)
    send("forget", claim, before)
    say("The machines delete them now.")
