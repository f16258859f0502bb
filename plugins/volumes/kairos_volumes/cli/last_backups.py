"""Backs up the volumes of a running machine before it is removed, so that their restore lacks only the last writes."""

from __future__ import annotations

import click

from kairos_app.cli.output import printable
from kairos_core import KairosError
from kairos_core.interfaces.loss import Loss
from kairos_volumes.catalog.backups import Document
from kairos_volumes.cli.backing_up import take_backups
from kairos_volumes.cli.choices import owner_of
from kairos_volumes.cli.client import VolumeClient


def take_last_backups(loss: Loss) -> None:
    """Back up the machine's volumes. A failure is only a warning: a failing disk may be the reason for the removal."""
    client = VolumeClient(loss.api)
    try:
        take_backups(client, volumes_to_back_up(client, loss.peer), loss.timeout)
    except KairosError as error:
        warning = f"Warning: the removal goes on without a new backup. The files stay on the machine's disk. {error}"
        click.echo(printable(warning), err=True)


def volumes_to_back_up(client: VolumeClient, peer: str) -> list[Document]:
    """Return the machine's volumes that have regular backups, if this command can order one."""
    try:
        listing = client.listing(is_fresh=False)
        volumes = [each for each in listing["volumes"] if owner_of(each) == peer and _can_be_backed_up(each)]
        if not (volumes and listing["is_enabled"]):
            return []
        client.orders("back up a volume")
    except KairosError:  # no master, no such plugin, or not the operator key, as for `kairos leave` on a node
        return []
    return volumes


def _can_be_backed_up(volume: Document) -> bool:
    if volume["mode"] == "no" or volume["unsupported"] or volume.get("is_shared"):
        return False
    return bool(volume["is_online"] and volume["report"] and not (volume["is_stranded"] or volume["is_switching"]))
