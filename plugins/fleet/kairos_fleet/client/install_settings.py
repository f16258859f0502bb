"""Finds the mirror of Kubernetes' releases in a cluster's settings.

Only the operator's own files and signed settings count. A machine must not decide which binaries the operator signs.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import click

from kairos_app.api.client import ApiClient
from kairos_app.api.clusters import cluster_of
from kairos_app.cli.output import printable
from kairos_app.cli.signing import Signer
from kairos_app.doctor.config_summary import summarize_config
from kairos_app.doctor.partial_config import read_values
from kairos_core import KairosError, Upgrader
from kairos_core.host.files import read_documents
from kairos_fleet.apply.layers import merge
from kairos_fleet.apply.sealing import KIND
from kairos_fleet.client.rollouts import RolloutClient
from kairos_fleet.client.settings import open_layers, selects
from kairos_sdk.engine.release_choice import InstallSettings, ReleaseChooser
from kairos_sdk.engine.release_directory import local_path
from kairos_sdk.engine.release_names import channel_name


def releases_for(client: RolloutClient, upgrader: Upgrader, wish: str | None, place: str | None) -> ReleaseChooser:
    """Return the releases for a cluster. `place` is the value of --from. Raises KairosError."""
    needs_mirror = not place or channel_name(wish or "")
    return ReleaseChooser(upgrader, _settings_of(client, upgrader.engine) if needs_mirror else None, place=place)


def _settings_of(client: RolloutClient, engine: str) -> InstallSettings:
    """Return the settings in the cluster's file on this computer, with the mirrors from `kairos apply` over them."""
    settings = next(_in_files(client.api, engine), InstallSettings())
    try:
        settings = replace(settings, **_applied_mirrors(client, engine))
    except KairosError as error:
        click.echo(f"Warning: cannot look for a mirror in the applied settings: {printable(error)}", err=True)
    for key in ("url", "channel_url"):
        url = getattr(settings, key)
        if url and (path := local_path(url)) and not os.path.isdir(path):  # it may be on the machines
            click.echo(f"Warning: this computer lacks {path}, so it ignores {engine}.install.{key}.", err=True)
            settings = replace(settings, **{key: ""})
    return settings


def _in_files(api: ApiClient, engine: str) -> Iterator[InstallSettings]:
    status = api.status()
    candidates = []
    with suppress(KairosError):
        candidates += [[cluster.file]] if (cluster := cluster_of(status)) else []
    candidates.append([Path(each) for each in api.get("backups").get("config_paths", ())])
    for paths in candidates:
        with suppress(KairosError):  # the agent may be on another computer, or only root may read its files
            summary = summarize_config(read_documents(paths))
            if summary.network == status.get("network_hash"):
                yield InstallSettings.of(summary.settings.get(engine))


def _applied_mirrors(client: RolloutClient, engine: str) -> dict[str, str]:
    """Return those that the first master has got. Raises KairosError."""
    target = client.current_target(KIND)
    master = next((each for each in client.machines() if each.is_master), None)
    if not (target and master):
        return {}
    layers, _ = open_layers(Signer.require(client.api, "read the applied settings"), target)
    applied = merge(layer for layer in layers if selects(layer.selector, master))
    texts = {key: applied[name] for key in ("url", "channel_url") if (name := (engine, "install", key)) in applied}
    return {key: str(value or "") for key, value in read_values(texts).items()} if texts else {}
