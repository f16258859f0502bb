"""The command `kairos backup mirror`."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import click

from kairos_app.api.client import ApiClient
from kairos_app.api.clusters import selected_cluster
from kairos_app.cli.examples import examples
from kairos_app.cli.offsite_access import ask_destination, service_options
from kairos_app.cli.options import api_option, complete_nodes
from kairos_app.cli.output import printable
from kairos_app.cli.progress import Progress, ask, timeout_option, yes_option
from kairos_app.cli.signing import Signer
from kairos_app.doctor.config_summary import summarize_config
from kairos_app.doctor.partial_config import SettingText
from kairos_core import Identity
from kairos_fleet.apply.layers import Layer, Selector, Values, stack
from kairos_fleet.apply.sealing import KIND
from kairos_fleet.cli.apply import applied_layers, replace_layers
from kairos_fleet.cli.backup_client import BackupClient
from kairos_fleet.cli.rollout_client import Options, RolloutClient
from kairos_fleet.errors import FleetError, disk_errors
from kairos_fleet.offsite.cluster_file import seal_cluster_file
from kairos_fleet.offsite.report import Report, setup_id
from kairos_sdk.offsite.destination import Destination
from kairos_sdk.offsite.index import IndexKey
from kairos_sdk.offsite.store import Store
from kairos_sdk.offsite_settings import SECTION

_SECRETS = ("access_key", "secret_key", "index_key", "cluster_file")

_EXAMPLES = examples(
    {
        "kairos backup mirror s3://bucket/home --endpoint https://s3.example.com": "Keep the copy in a bucket.",
        "kairos backup mirror /mnt/nas/kairos --node node-2": "Keep it in a directory on that machine.",
    },
    note=f"To stop copying: kairos apply --unset {SECTION}",
)


@click.command("mirror", epilog=_EXAMPLES)
@click.argument("destination")
@service_options
@click.option("--node", metavar="NODE", shell_complete=complete_nodes, help="The machine that has the directory.")
@click.option("--keep-all", is_flag=True, help="Never delete from the copy, so the access key needs no such right.")
@click.option("--volumes/--no-volumes", default=None, help="Also copy volumes.  [default: yes; ask for a directory]")
@click.option("--limit-mbit", type=click.IntRange(0), default=0, metavar="N", help="The upload speed, in Mbit/s.")
@click.option(
    "--config",
    "-c",
    type=click.Path(path_type=Path, dir_okay=False),
    help="The cluster's configuration file.  [default: that of the selected cluster]",
)
@yes_option()
@timeout_option("30m", "How long to wait for the first copy. The machines continue afterwards.")
@api_option
def mirror(destination: str, yes: bool, timeout: float, api: str | None, **options: Any) -> None:
    """Keep an encrypted copy of the cluster's file, objects and volumes outside the cluster.

    DESTINATION is s3://BUCKET/PREFIX, or a directory on one machine. Asks for the bucket's access key, unless
    $AWS_ACCESS_KEY_ID and $AWS_SECRET_ACCESS_KEY have it. Run the command again to change anything.
    """
    client = RolloutClient(ApiClient(api))
    signer = Signer.require(client.api, "set up the copy outside the cluster")
    text = _read_cluster_file(options["config"], signer)
    place = ask_destination(destination, endpoint=options["endpoint"], region=options["region"], ca=options["ca"])
    selector = _selector(client, place, options["node"])
    old = applied_layers(client, signer)
    if place.is_bucket:
        asyncio.run(_check_access(place, keep_all=options["keep_all"]))
        click.echo(f"The access key can write to {place}.", err=True)
    volumes = options["volumes"]
    if volumes is None:
        volumes = place.is_bucket or yes or ask(f"Does {place} have room for all volumes too?", default=None)
    settings: dict[str, Any] = {
        **place.to_settings(),
        **_index_key(old, signer.key).to_settings(),
        "cluster_file": seal_cluster_file(text, signer.key),
        "keep_all": options["keep_all"],
        "limit_mbit": options["limit_mbit"],
        "volumes": volumes,
    }
    # Machines that had an earlier destination must lose its credentials.
    new = stack(stack(old, Layer(Selector(), unset=(SECTION,))), Layer(selector, _as_values(settings)))
    target = replace_layers(client, signer, (old, new), "Set up the copy outside the cluster", Options(yes=yes))
    backup = _wait_for_copy(client.api, target, setup_id(place.url, settings["cluster_file"]), timeout)
    click.echo(printable(f"{place} has the cluster's file and the backup {backup}. Each new backup follows."))
    if volumes:
        click.echo("The volumes are copied in the background. See: kairos status --verbose")
    click.echo("Keep the recovery phrase, and the means to reach the copy, away from the cluster and this computer.")


def _read_cluster_file(path: Path | None, signer: Signer) -> str:
    if path is None:
        if (cluster := selected_cluster()) is None:
            raise FleetError("the cluster's configuration file is not on this machine. Name it with --config")
        path = cluster.file
    with disk_errors(f"read {path}"):
        text = path.read_text(encoding="utf-8-sig", errors="replace")
    if summarize_config([(str(path), text)]).network != signer.network.hex():
        raise FleetError(f"{path} is the file of another cluster. Name this cluster's file with --config")
    return text


def _selector(client: RolloutClient, place: Destination, node: str | None) -> Selector:
    if place.is_bucket:
        if node:
            raise click.UsageError("--node applies only to a directory. The masters write to a bucket.")
        return Selector(role="master")
    machines = client.machines()
    if node is None and len(machines) != 1:
        raise click.UsageError(f"add --node with the name of the machine that has {printable(str(place))}.")
    machine = client.find(node) if node else machines[0]
    if not machine.is_alive:
        raise FleetError(f"{machine.name} is offline. Start it, or name another machine with --node")
    return Selector(peers=(str(machine.peer),))


async def _check_access(place: Destination, *, keep_all: bool) -> None:
    async with Store(place) as store:
        await store.check(delete=not keep_all)


def _index_key(layers: Sequence[Layer], operator: Identity) -> IndexKey:
    """Return a key with the salt that is in use, so that the writer can still read and expire the existing copy."""
    for layer in reversed(layers):
        if text := layer.values.get((*SECTION.split("."), "salt")):
            return IndexKey.derive(operator, bytes.fromhex(text.yaml.strip('"')))
    return IndexKey.derive(operator)


def _as_values(settings: Mapping[str, Any]) -> Values:
    values = {}
    for name, value in settings.items():
        text = json.dumps(value, ensure_ascii=False)
        shown = value if isinstance(value, str) else text
        if name in (*_SECRETS, "ca"):  # a certificate is no secret, but it would fill the screen
            shown = "***"
        values[(*SECTION.split("."), name)] = SettingText(text, shown)
    return values


def _wait_for_copy(api: ApiClient, target: Mapping[str, Any], setup: str, timeout: float) -> str:
    """Take a backup that has the new settings, and return the ID of the backup that the copy then has."""
    progress = Progress(timeout)
    backups = BackupClient(api, timeout)
    # A cluster that is restored from this backup then continues the copy.
    while RolloutClient(api).definition.get("targets", {}).get(KIND) != target and not progress.is_over:
        progress.report("Waiting for a master to record the settings")
        progress.pause()
    record = backups.create().record
    while True:
        reports = {name: each for name, each in _reports(api).items() if each.setup == setup}
        for each in reports.values():
            if each.time >= record.time:
                return each.backup
        for name, each in reports.items():
            if each.error:
                raise FleetError(
                    f"{name} cannot write the copy: {each.error.rstrip('.')}. It keeps trying; see: kairos status. "
                    f"To stop it: kairos apply --unset {SECTION}"
                )
        if progress.is_over:
            advice = "It continues" if reports else "No machine has begun it. If their Kairos is older, upgrade it"
            raise FleetError(f"the first copy is not complete yet. {advice}. See: kairos backup list")
        progress.report("Waiting for the first copy")
        progress.pause()


def _reports(api: ApiClient) -> dict[str, Report]:
    document = api.get("backups").get("offsite", {})
    return {name: Report.from_json(each) for name, each in document.get("machines", {}).items()}
