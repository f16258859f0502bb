"""Works out what `kairos apply` does to Kubernetes, by asking the engine what each change takes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any

from kairos_app.cli.output import printable
from kairos_app.doctor.partial_config import combined_list, read_values
from kairos_core.interfaces.changes import Effect, MachineChange, SettingChange
from kairos_core.interfaces.cluster_settings import ClusterSettings
from kairos_fleet.apply.difference import OwnValues
from kairos_fleet.apply.layers import Values, file_path
from kairos_fleet.apply.limits import OwnReader
from kairos_fleet.cli.apply_plan import PARALLEL
from kairos_fleet.definition.record import Definition
from kairos_fleet.rollout.planning import Machine
from kairos_fleet.settings import EFFECTS
from kairos_sdk.errors import OperationError

SHOWN = 8
"""Machines that a line of the plan names."""

_TOGETHER = (Effect.RESTART_ALL, Effect.PROCEDURE)


@dataclass(frozen=True, slots=True)
class Consequences:
    """The changes for each machine's Kubernetes. `is_known` is False if the engine cannot tell.

    `has_files` is True if a file of `p2p.files` changes. `exposure` has the lines on what becomes reachable.
    """

    changes: Mapping[Machine, Sequence[SettingChange]] = field(default_factory=dict)
    is_known: bool = False
    has_files: bool = False
    exposure: Sequence[str] = ()

    @property
    def restarts_workers(self) -> bool:
        """True if all workers must restart after the masters, also those whose own settings stay."""
        return any(each.effect is Effect.RESTART_ALL for each in self._all(of_masters=True))

    @property
    def needs_backup(self) -> bool:
        """True if data is removed or rewritten. While no master is ready, the change may be what repairs them."""
        is_possible = any(each.is_master and each.is_ready for each in self.changes)
        return is_possible and any(each.needs_backup for each in self._all())

    def refuse(self) -> None:
        """Raise OperationError if a change must not be made."""
        for change in self._all():
            if change.effect is Effect.REFUSAL:
                raise OperationError(f"nothing was changed, because {change.name} cannot change: {change.consequence}")
        older = [each for each in self.changes if each.accepts and EFFECTS not in each.accepts]
        for change in self._all(of_masters=True):
            if older and change.effect in _TOGETHER:
                raise OperationError(
                    f"nothing was changed, because the Kairos on {names_of(older)} is too old for a change of "
                    f"{change.name}. First run: kairos upgrade agent"
                )

    def lines(self, machines: Sequence[Machine]) -> list[str]:
        """Return a line of the plan for each effect. `machines` are those whose settings change."""
        lines = [*self.exposure, f"The agent restarts on {names_of(machines)}."]
        restarted = [each for each, changes in self.changes.items() if changes]
        masters = [each for each in restarted if each.is_master]
        has_workers = not all(each.is_master for each in self.changes)
        if not self.is_known:
            lines.append("Kubernetes restarts where its configuration changes.")
        elif self.restarts_workers and has_workers:
            lines.append(f"Kubernetes restarts on {names_of(masters)}, and then on all workers. Pods keep running.")
        elif restarted:
            lines.append(f"Kubernetes restarts on {names_of(restarted)}. Pods keep running.")
        if self.has_files:
            lines.append("Kubernetes restarts where it needs that to read a changed file.")
        if masters or ((self.has_files or not self.is_known) and any(each.is_master for each in machines)):
            lines.append(_api_pause(sum(each.is_master for each in self.changes)))
        lines += dict.fromkeys(f"{each.name}: {each.consequence}." for each in self._all() if each.consequence)
        return [printable(line) for line in lines]

    def losses(self) -> list[str]:
        """Return those of the `lines` that are about removed or rewritten data."""
        found = (each for each in self._all() if each.effect is Effect.BACKUP and each.consequence)
        return list(dict.fromkeys(printable(f"{each.name}: {each.consequence}.") for each in found))

    def _all(self, *, of_masters: bool = False) -> list[SettingChange]:
        found = (changes for machine, changes in self.changes.items() if machine.is_master or not of_masters)
        return [each for changes in found for each in changes]


def find_consequences(
    settings: ClusterSettings | None,
    definition: Definition,
    values: Mapping[Machine, tuple[Values, Values]],
    own_values: OwnReader,
) -> Consequences:
    """Ask the engine about each machine. `values` has its applied settings before and after the change."""
    if settings is None:
        return Consequences()
    shared = {name: each.shown for name, each in (definition.shared or {}).items()}

    def changes(machine: Machine, own: OwnValues) -> Sequence[SettingChange] | None:
        before, after = (in_force(each, own) for each in values[machine])
        return settings.changes(
            MachineChange(
                before=before, after=after, is_master=machine.is_master, version=machine.kubernetes, shared=shared
            )
        )

    def of(machine: Machine) -> Sequence[SettingChange] | None:
        found = changes(machine, {})
        old, new = values[machine]
        if found is None or not machine.kubernetes:  # a Kubernetes that has not started takes any setting
            return None if found is None else ()
        if not found and old.keys() <= new.keys():
            return ()
        # A machine's own files may have the same value, or another one that counts again.
        found = changes(machine, own_values(machine) or {}) or ()
        removed = {".".join(key) for key in old.keys() - new.keys()}
        return [each for each in found if not (each.effect is Effect.REFUSAL and each.name in removed)]

    with ThreadPoolExecutor(PARALLEL) as pool:
        found = dict(zip(values, pool.map(of, values), strict=True))
    has_files = any(
        old.get(key) != new.get(key) for old, new in values.values() for key in (*old, *new) if file_path(key)
    )
    return Consequences({each: found[each] or () for each in found}, None not in found.values(), has_files)


def names_of(machines: Sequence[Machine]) -> str:
    """Return the names of the first few machines, and the number of the others."""
    more = f" and {len(machines) - SHOWN} more" if len(machines) > SHOWN else ""
    return ", ".join(each.name for each in machines[:SHOWN]) + more


def in_force(applied: Values, own: OwnValues) -> dict[str, Any]:
    """Return a machine's settings by name, with the applied ones over those of its own files."""
    values = dict(own)
    for name, value in read_values({".".join(key): text for key, text in applied.items()}).items():
        is_combined = isinstance(value, list) and isinstance(own.get(name), list)
        values[name] = combined_list(own[name], value) if is_combined else value
    return values


def _api_pause(masters: int) -> str:
    if masters > 2:
        return "The other masters keep serving the API. Connections to a restarting master are reset."
    return "The API pauses while a master restarts."
