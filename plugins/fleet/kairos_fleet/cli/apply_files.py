"""The part of the plan of `kairos apply` that is about `p2p.files`."""

from __future__ import annotations

from collections.abc import Mapping

from kairos_core import ControlError
from kairos_core.host.written_files import copy_of
from kairos_fleet.apply.layers import Values, file_path
from kairos_fleet.apply.sealing import KIND
from kairos_fleet.client.remote import RemoteClient
from kairos_fleet.rollout.planning import Machine
from kairos_fleet.settings import FILES
from kairos_sdk.errors import OperationError


def require_support(values: Mapping[Machine, tuple[Values, Values]]) -> None:
    """Raise OperationError if a machine whose Kairos is too old would get a file. `values` has old and new settings."""
    lacking = [
        machine.name
        for machine, (old, new) in values.items()
        if _new_paths(old, new) and KIND in machine.accepts and FILES not in machine.accepts
    ]
    if lacking:
        raise OperationError(
            f"nothing was changed, because the Kairos on {', '.join(lacking)} is too old for p2p.files. First run: "
            "kairos upgrade agent"
        )


def replaced_files(remote: RemoteClient, machine: Machine, old: Values, new: Values) -> list[str]:
    """Return a line for each file of a machine that the new settings replace, and that Kairos has not written."""
    if not (paths := _new_paths(old, new)):
        return []
    try:
        found = remote.foreign_files(machine, paths)
    except ControlError:
        return ["! the machine has not reported whether these files exist. It keeps a copy of any that it replaces"]
    return [f"! {path} exists, and is replaced. A copy is kept as {copy_of(path)}" for path in found]


def _new_paths(old: Values, new: Values) -> list[str]:
    return sorted(file_path(key) for key in new.keys() - old.keys() if file_path(key))
