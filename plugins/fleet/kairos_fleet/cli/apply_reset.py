"""Decides what `kairos apply --reset` keeps: the outside copy, and the settings without which backups are deleted."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

import click

from kairos_app.cli.output import printable
from kairos_app.cli.signing import Signer
from kairos_app.doctor.partial_config import SettingText
from kairos_core import ControlError
from kairos_fleet.apply.layers import Layer, Selector, is_below, stack
from kairos_fleet.apply.limits import keeping_limits, limits_of
from kairos_fleet.apply.snapshot_flags import ARGS, keeping_snapshots
from kairos_fleet.client.own_settings import own_reader
from kairos_fleet.client.remote import RemoteClient
from kairos_fleet.client.settings import FormerKeyError, open_layers
from kairos_fleet.definition.snapshot_retention import has_retention
from kairos_fleet.rollout.planning import Machine
from kairos_fleet.settings import KEEP_ALL, LIMITS
from kairos_sdk.errors import OperationError
from kairos_sdk.offsite_settings import SECTION

_PATH = tuple(SECTION.split("."))


def after_reset(
    layers: Sequence[Layer] | None, new: Layer, remote: RemoteClient, machines: Sequence[Machine]
) -> list[Layer]:
    """Return what a reset leaves of some settings, with a new layer on top. `layers` is None if they are unknown."""
    present = _reported_limits(remote, machines) if layers is None else layers
    own_of = own_reader(remote)
    kept, names = keeping_limits(kept_by_reset(present), present, machines, own_of)
    for name in names:
        key = tuple(name.split("."))
        if key not in new.values and not is_below(key, new.unset):
            click.echo(f"The reset keeps {name}, because a lower value deletes backups. To remove it: --unset {name}")
    result = stack(kept, new)
    given = new.values[ARGS].yaml if ARGS in new.values else ""
    if is_below(ARGS, new.unset) or has_retention(given):  # the user has decided, and the plan names the loss
        return result
    result, flags = keeping_snapshots(result, present, machines, own_of)
    for flag in flags:
        click.echo(f"The reset keeps {flag}, because a lower value deletes snapshots. To remove it: --unset k3s.args")
    return result


def _reported_limits(remote: RemoteClient, machines: Sequence[Machine]) -> list[Layer]:
    """Return the highest value that any machine has for each limit, as a setting for all machines."""
    highest: dict[str, int] = {}
    silent = {each.name for each in machines}
    for machine in machines:
        with suppress(ControlError):
            limits = limits_of({}, remote.limits(machine))
            highest = {name: max(limits[name], highest.get(name, 0)) for name in LIMITS if name != KEEP_ALL}
            silent.discard(machine.name)
    if silent:
        names = printable(", ".join(sorted(silent)))
        click.echo(
            f"Warning: a higher p2p.retention on {names} is unknown, and would end. That deletes backups.", err=True
        )
    values = {tuple(name.split(".")): SettingText(str(value), str(value)) for name, value in highest.items()}
    return [Layer(Selector(), values)]


def kept_by_reset(layers: Sequence[Layer]) -> list[Layer]:
    """Return only the settings of the outside copy. A machine on which they were unset stays without them."""
    kept: list[Layer] = []
    for layer in layers:
        values = {key: value for key, value in layer.values.items() if is_below(key, [SECTION])}
        kept = stack(kept, Layer(layer.selector, values, layer.unset))
    return kept


def layers_before_reset(signer: Signer, target: Mapping[str, Any], unset: Sequence[str]) -> list[Layer] | None:
    """Return the applied settings. If they cannot be read, say what a reset loses, and return None.

    Raises OperationError if the outside copy would stop, although another attempt may be able to keep it.
    """
    try:
        return open_layers(signer, target)[0]
    except OperationError as error:
        problem = f"cannot read the settings applied so far: {error}"
        is_final = isinstance(error, FormerKeyError) or is_below(_PATH, unset)
    destination = signer.client.get("backups")["offsite"].get("destination")
    if destination and not is_final:
        raise OperationError(
            f"nothing was changed, because the outside copy would stop: {problem}. Try again when all machines are "
            f"online, or add: --unset {SECTION}"
        )
    warning = f"Warning: {problem}. The reset removes them all, although the plan cannot list them."
    if destination:
        warning += f" The outside copy to {destination} stops until you run: kairos backup mirror DESTINATION"
    click.echo(printable(warning), err=True)
    return None
