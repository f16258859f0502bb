"""Decides what `kairos apply --reset` keeps: the outside copy, which `kairos backup mirror` sets up and no file has."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import click

from kairos_app.cli.output import printable
from kairos_app.cli.signing import Signer
from kairos_fleet.apply.layers import Layer, is_below, stack
from kairos_fleet.client.settings import FormerKeyError, open_layers
from kairos_sdk.errors import OperationError
from kairos_sdk.offsite_settings import SECTION

_PATH = tuple(SECTION.split("."))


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
