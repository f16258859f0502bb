"""The plugin's part of `kairos operator adopt`: the applied settings and the outside copy."""

from __future__ import annotations

import shlex

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.signing import Signer
from kairos_core.interfaces.loss import Exposure
from kairos_fleet.apply.sealing import KIND
from kairos_fleet.cli.apply import applied_layers
from kairos_fleet.cli.backup_mirror import renew_copy
from kairos_fleet.cli.mirror_settings import read_setup
from kairos_fleet.client.rollouts import Options, Proposal, RolloutClient
from kairos_fleet.client.settings import SettingsFile, fetch_layers, key_of
from kairos_fleet.offsite.cluster_file import is_sealed_by
from kairos_sdk.offsite_settings import SECTION, OffsiteSettings

_UNREADABLE = Exposure(
    "The applied settings, and the bucket's access key if they have one. Only the former key opens them, and it is not "
    "on this computer.",
    "Put your settings into one file, and run: kairos apply FILE --reset. Then: kairos backup mirror DESTINATION",
)


def seal_for_new_key(api: ApiClient) -> None:
    """Seal the applied settings for the current operator key, and set up the outside copy for it. Raises KairosError.

    Without the former key that is impossible, and `exposed_settings` says what to do.
    """
    client = RolloutClient(api)
    signer = Signer.require(api, "seal the applied settings")
    base = client.current_target(KIND) or {}
    sealed = fetch_layers(signer, base)
    if not all(key_of(each, signer) for each in sealed):
        return
    layers = applied_layers(client, signer)
    file = read_setup(layers).settings.cluster_file
    if file and not is_sealed_by(file.get_secret_value(), signer.key.peer_id):
        click.echo("Setting up the outside copy for the new key.")
        renew_copy(client)  # this seals all settings again
    elif not all(each.key_for(signer.key) for each in sealed):
        machines = client.machines()
        settings = SettingsFile(signer, layers, machines)
        proposal = Proposal(
            kind=KIND,
            title="Seal the applied settings for the new operator key",
            machines=machines,
            target=settings.target,
            previous=base,
            details=["No setting changes, so no machine restarts."],
            upload=settings.upload,
            is_lasting=True,
        )
        client.start(proposal, Options(yes=True))


def exposed_settings(api: ApiClient) -> list[Exposure]:
    """Return the secrets in the applied settings, which a former operator key has opened. Raises KairosError."""
    client = RolloutClient(api)
    signer = Signer.require(api, "read the applied settings")
    if not all(key_of(each, signer) for each in fetch_layers(signer, client.current_target(KIND) or {})):
        return [_UNREADABLE]
    layers = applied_layers(client, signer)
    found = []
    if (copy := read_setup(layers).settings).destination:
        found.append(_exposed_copy(copy))
    if any(not ".".join(key).startswith(f"{SECTION}.") for layer in layers for key in layer.values):
        remedy = "To list them: kairos apply. To change one: kairos apply FILE"
        found.append(Exposure("The passwords and tokens in the applied settings.", remedy))
    return found


def _exposed_copy(copy: OffsiteSettings) -> Exposure:
    if not copy.destination.startswith("s3://"):
        what = f"The earlier backups in {copy.destination}, if they can reach that directory."
        return Exposure(what, "End their access to its disk or server")
    command = shlex.join(["kairos", "backup", "mirror", copy.destination])
    return Exposure(
        f"The access key of {copy.destination}. They can read the earlier backups, and delete or forge backups.",
        f"Make a new access key at your provider, run: {command}. Then delete the old access key",
    )
