"""Works out what `kairos apply` changes on each machine. For that, it asks the machines what their own files set."""

from __future__ import annotations

from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor

from kairos_fleet.apply.difference import depends_on_own_files, describe_difference
from kairos_fleet.apply.layers import Values
from kairos_fleet.apply.limits import OwnReader
from kairos_fleet.cli.apply_files import replaced_files, require_support
from kairos_fleet.client.own_settings import own_reader
from kairos_fleet.client.remote import RemoteClient
from kairos_fleet.rollout.planning import Machine

PARALLEL = 32
"""Machines that are asked at the same time. An agent relays at most 64 requests."""


def plan_changes(
    remote: RemoteClient, values: Mapping[Machine, tuple[Values, Values]], own_of: OwnReader | None = None
) -> dict[Machine, tuple[str, ...]]:
    """Return the lines of the plan for each machine. `values` has its applied settings before and after the change.

    Raises OperationError if a machine cannot take its files.
    """
    require_support(values)
    own_of = own_of or own_reader(remote)

    def lines(machine: Machine) -> tuple[str, ...]:
        old, new = values[machine]
        own = own_of(machine) if depends_on_own_files(old, new) else {}
        return (*describe_difference(old, new, own), *replaced_files(remote, machine, old, new))

    with ThreadPoolExecutor(PARALLEL) as pool:
        return dict(zip(values, pool.map(lines, values), strict=True))
