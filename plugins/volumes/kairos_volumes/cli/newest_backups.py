"""Shows in the plan of a replacement how far the volumes of the dead machine go back."""

from __future__ import annotations

from contextlib import suppress

from kairos_app.api.retries import without_retries
from kairos_app.cli.output import print_line
from kairos_core import ControlError
from kairos_core.interfaces.loss import Loss
from kairos_volumes.catalog.origins import Origins, by_claim
from kairos_volumes.cli.client import VolumeClient


def name_newest_backups(loss: Loss) -> None:
    """Print the newest backup of each volume that is on the machine."""
    client = VolumeClient(loss.api)
    with suppress(ControlError), without_retries():  # the restore at the end of the command reports it
        listed = client.listing(is_fresh=False)["volumes"]
        volumes = [each for each in listed if each["machines"].partition(",")[0] == loss.peer]
        if not volumes:
            return
        backups = client.backups("")
        origins = Origins(volumes, client.masters, backups)
        found = by_claim(backups)
        for volume in volumes:
            claim = volume["claim"]
            own = [each for each in found.get(claim, ()) if each.record.uid == volume["uid"]]
            if newest := origins.newest(own):
                print_line(f"The newest backup of {claim} is {origins.describe(newest)}.")
            else:
                print_line(f"No online machine has a backup of {claim}.")
