"""Asks for the volumes and for their backups, and goes on if only one of the two can be listed."""

from __future__ import annotations

from kairos_app.api.client import NotFoundError
from kairos_app.api.retries import without_retries
from kairos_core import ControlError
from kairos_volumes.catalog.backups import Backup
from kairos_volumes.catalog.origins import Origins
from kairos_volumes.cli.client import VolumeClient


def survey(client: VolumeClient, claim: str) -> tuple[Origins, list[Backup], str]:
    """Return the volumes, the result of `client.backups`, and why no master has listed the volumes, or "".

    Raises ControlError if there is neither a list nor a backup.
    """
    failure = None
    try:
        # First, so that it names no backup that is too new to be found. For one claim, a fresh list would make the
        # master choose nodes for a restore.
        with without_retries():
            volumes = client.listing(claim, is_fresh=not claim)["volumes"]
    except NotFoundError:  # the agent lacks the plugin
        raise
    except ControlError as error:
        volumes = []
        failure = error
    backups = client.backups(claim)
    if failure and not backups:
        raise failure
    return Origins(volumes, client.masters, backups, names=client.names), backups, str(failure or "")
