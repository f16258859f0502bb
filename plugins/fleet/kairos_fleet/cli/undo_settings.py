"""The command `kairos rollout undo`, for a rollout of settings. It keeps the objects and the backups."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from kairos_app.cli.output import printable
from kairos_app.cli.signing import Signer
from kairos_fleet.apply.layers import Layer, with_successors
from kairos_fleet.apply.limits import keeping_limits
from kairos_fleet.apply.manifests import documents_for, keeping_objects, manifests_in
from kairos_fleet.apply.snapshot_flags import keeping_snapshots
from kairos_fleet.cli.apply_consequences import find_consequences
from kairos_fleet.cli.apply_effect import cluster_settings_of
from kairos_fleet.cli.apply_losses import deployed_objects, find_losses
from kairos_fleet.client.own_settings import PATIENCE, own_reader
from kairos_fleet.client.remote import RemoteClient
from kairos_fleet.client.rollouts import Options, RolloutClient
from kairos_fleet.client.settings import SettingsFile, open_layers, values_for
from kairos_fleet.definition.record import Definition
from kairos_fleet.rollout.order import Order
from kairos_fleet.rollout.planning import Machine
from kairos_sdk.errors import OperationError


def undo_settings(client: RolloutClient, order: Order, options: Options) -> None:
    """Return the machines to their settings before a rollout. Raises KairosError."""
    proposal = client.proposal_to_undo(order)
    signer = Signer.require(client.api, "read or change the applied settings")

    def read(target: Mapping[str, Any]) -> list[Layer]:
        return with_successors(open_layers(signer, target)[0], client.successors)

    try:
        earlier = read(proposal.target)
        later = completed = read(proposal.previous or {})
    except OperationError as error:
        raise OperationError(
            f"nothing was changed, because it is unknown what the undo would delete: {error}. Put the settings that "
            "you want into a file, and run: kairos apply FILE --reset"
        ) from None
    with suppress(OperationError):  # a rollout may have halted before any machine got its file
        later = read(order.target)
    machines = client.machines()
    remote = RemoteClient(signer, PATIENCE)
    own_of = own_reader(remote)
    layers, limits = keeping_limits(earlier, later, machines, own_of)
    layers, flags = keeping_snapshots(layers, later, proposal.machines, own_of)
    limits += flags
    layers, objects = keeping_objects(layers, later, _existing_objects(remote, machines, earlier, completed, later))
    details = [f"{name} stays, because a lower value deletes backups. To lower it: kairos apply" for name in limits]
    for path, names in objects.items():
        details.append(f"{path} keeps {', '.join(names)}. To delete them, apply a text without them.")

    changes = {each: (values_for(later, each), values_for(layers, each)) for each in proposal.machines}
    definition = Definition.from_json(client.definition) or Definition()
    consequences = find_consequences(cluster_settings_of(machines), definition, changes, own_of)
    present = {each: (values_for(completed, each), values_for(layers, each)) for each in proposal.machines}
    losses = find_losses(client.api, remote, present, own_of)
    proposal = replace(
        proposal,
        details=[*proposal.details, *map(printable, details), *consequences.losses(), *losses.lines],
        needs_backup=proposal.needs_backup or losses.needs_backup,
    )
    if limits or objects:
        file = SettingsFile(signer, layers, machines)
        proposal = replace(proposal, target=file.target, upload=file.upload)
    client.start(proposal, options, is_undo=True)


def _existing_objects(
    remote: RemoteClient,
    machines: Sequence[Machine],
    earlier: Sequence[Layer],
    completed: Sequence[Layer],
    later: Sequence[Layer],
) -> dict[str, set[str]]:
    """Return the objects for each earlier manifest. A rollout that has halted may not have created its own."""
    paths = {path for layer in earlier for path in manifests_in(layer.values)}
    deployed = deployed_objects(remote, machines, paths)
    found = deployed or {path: set() for path in paths}
    for layer in completed if deployed else later:
        for path in paths:
            found[path].update(documents_for(path, manifests_in(layer.values)))
    return found
