"""Says in the plan of a removal whether each volume of the machine has a backup, and what happens to it."""

from __future__ import annotations

from contextlib import suppress

from kairos_app.api.retries import without_retries
from kairos_app.cli.loss_handlers import warning_if_unchecked
from kairos_app.cli.output import print_line
from kairos_core import ControlError
from kairos_core.interfaces.loss import Loss
from kairos_volumes.catalog.backups import Document
from kairos_volumes.catalog.origins import Origins, by_claim
from kairos_volumes.cli.choices import owner_of
from kairos_volumes.cli.client import VolumeClient
from kairos_volumes.cli.last_backups import volumes_to_back_up
from kairos_volumes.outside_claims import claims_in

_LEFT = "Its files stay only on the machine's disk, and its pods cannot start."


def describe_volumes(loss: Loss) -> None:
    """Print a line for each volume that is on the machine."""
    client = VolumeClient(loss.api)
    listed: list[Document] = []
    with suppress(ControlError), without_retries():  # the restore at the end of the command reports it
        listed = client.listing(is_fresh=False)["volumes"]
    volumes = [each for each in listed if owner_of(each) == loss.peer]
    if not volumes:
        return
    with warning_if_unchecked("The backups of its volumes"), without_retries():
        saved = {each["claim"] for each in volumes_to_back_up(client, loss.peer)} if loss.will_save else set()
        # Only a removal that saves copies the machine's own backups to others.
        backups = [each for each in client.backups("") if loss.will_save or each.holders.keys() - {loss.peer}]
        origins = Origins(listed, client.masters, backups)
        found = by_claim(backups)
        for volume in volumes:
            claim = volume["claim"]
            newest = origins.newest([each for each in found.get(claim, ()) if each.record.uid == volume["uid"]])
            if claim in saved:
                risk = "" if newest else " It has no other backup, so it is LOST if this one fails."
                print_line(f"The volume {claim} is backed up first. {_with_backup(volume, loss)}{risk}")
            elif newest:
                print_line(f"The newest backup of {claim} is {origins.describe(newest)}. {_with_backup(volume, loss)}")
            else:
                print_line(_without_backup(volume, loss, is_outside=claim in claims_in(client.outside)))


def _with_backup(volume: Document, loss: Loss) -> str:
    if volume.get("is_shared"):
        return "Nodes share this volume, so it is not restored."
    if loss.will_restore:
        return "The volume goes back to that backup, and loses the later writes."
    return "Its pods cannot start until you restore that backup, without the later writes."


def _without_backup(volume: Document, loss: Loss, *, is_outside: bool) -> str:
    claim = volume["claim"]
    if volume.get("is_shared"):
        return f"The volume {claim} has NO backup. Nodes share it, so it loses files only if this machine stores them."
    if volume["unsupported"]:
        return f"The volume {claim} has NO backup, because {volume['unsupported']}. Kairos does not restore it."
    if volume["mode"] == "no":
        start = "Its pods start again with an empty directory" + ("." if loss.will_restore else " when you restore it.")
        return f"The volume {claim} is excluded from backups. {start}"
    if is_outside:
        restore = f"kairos volume restore {claim} --from DESTINATION"
        return f"The volume {claim} has a backup only outside the cluster. Its pods cannot start until: {restore}"
    return f"The volume {claim} will be LOST: it has NO backup on another online machine. {_LEFT}"
