"""Remembers when a machine last backed up its volumes, for the restore at the end of its removal.

The cluster hides the reports of a removed machine. Without them, any offline machine might have a newer backup.
"""

from __future__ import annotations

from contextlib import suppress

import click

from kairos_app.api.retries import without_retries
from kairos_core import ControlError
from kairos_core.interfaces.loss import Loss
from kairos_volumes.catalog.backups import Backup, Document
from kairos_volumes.cli.choices import owner_of
from kairos_volumes.cli.client import VolumeClient


def remember_last_reports(loss: Loss) -> None:
    """Keep the time of the newest backup of each of the machine's volumes, until the running command ends."""
    with suppress(ControlError), without_retries():  # the restore at the end of the command reports it
        for volume in VolumeClient(loss.api).listing(is_fresh=False)["volumes"]:
            if owner_of(volume) == loss.peer and volume["report"]:
                _times()[volume["uid"]] = volume["report"]["time"]


def was_last_reported(volume: Document, newest: Backup | None) -> bool:
    """Return True if the volume's machine has reported no later backup than `newest` before this command removed it."""
    reported = _times().get(volume["uid"])
    return reported is not None and reported <= (newest.record.time if newest else 0)


def _times() -> dict[str, int]:
    context = click.get_current_context(silent=True)
    return context.meta.setdefault(__name__, {}) if context else {}
