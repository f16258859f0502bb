"""Keeps the `LIMITS` from going down when the other settings go back, or a machine's role changes. No I/O."""

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import replace

from kairos_app.doctor.partial_config import read_values
from kairos_fleet.apply.difference import OwnValues
from kairos_fleet.apply.layers import Layer, Selector, Values, merge, stack
from kairos_fleet.rollout.planning import Machine
from kairos_fleet.settings import KEEP_ALL, LIMITS
from kairos_sdk.errors import OperationError
from kairos_sdk.offsite_settings import SECTION

type OwnReader = Callable[[Machine], OwnValues | None]


def limits_of(applied: Values, own: OwnValues) -> dict[str, int]:
    """Return the limits that count on a machine."""
    values = {**own, **read_values({".".join(key): text for key, text in _only(applied, LIMITS).items()})}
    return {name: value if isinstance(value := values.get(name), int) else LIMITS[name] for name in LIMITS}


def lowered(machine: Machine, old: Values, new: Values, own_of: OwnReader) -> dict[str, tuple[int, int]]:
    """Return the old and the new value of each limit that goes down on a machine."""
    if _only(old, LIMITS) == _only(new, LIMITS):
        return {}
    own = own_of(machine) or {}
    before = limits_of(old, own)
    after = limits_of(new, own)
    return {name: (before[name], after[name]) for name in LIMITS if after[name] < before[name]}


def keeping_limits(
    earlier: Sequence[Layer], present: Sequence[Layer], machines: Iterable[Machine], own_of: OwnReader
) -> tuple[list[Layer], list[str]]:
    """Return earlier settings with each present limit that would go down on any machine, and the names of those."""
    names = sorted(
        {
            name
            for each in machines
            for name in lowered(each, values_on(present, each), values_on(earlier, each), own_of)
        }
    )
    if not names:
        return list(earlier), []
    layers = stack(earlier, Layer(Selector(), unset=tuple(names)))
    for layer in present:
        unset = tuple(name for name in names if any(f"{name}.".startswith(f"{each}.") for each in layer.unset))
        layers = stack(layers, Layer(layer.selector, _only(layer.values, names), unset))
    return layers, names


def check_roles(old: Sequence[Layer], new: Sequence[Layer], machines: Sequence[Machine]) -> list[str]:
    """Raise OperationError if a limit begins to depend on the role. Return a warning if one did so before.

    A role can change without any command, so no plan could count the backups that the other role's value deletes.
    """
    names = _depending_on_role(new, machines)
    risk = "A machine whose role changes would get the other value, and a lower one deletes backups"
    if added := sorted(names - _depending_on_role(old, machines)):
        raise OperationError(
            f"nothing was changed, because {', '.join(added)} would depend on the role. {risk}. Change that setting "
            "without --role: for all machines, or with --node"
        )
    return [f"{name} depends on the role. {risk}. Apply it again without --role" for name in sorted(names)]


def _depending_on_role(layers: Sequence[Layer], machines: Sequence[Machine]) -> set[str]:
    names: set[str] = set()
    for machine in machines:
        master, worker = (values_on(layers, replace(machine, is_master=each)) for each in (True, False))
        differing = {".".join(key) for key in master.keys() | worker.keys() if master.get(key) != worker.get(key)}
        if f"{SECTION}.destination" in differing:  # the other role does not write to that copy
            differing.discard(KEEP_ALL)
        names |= differing & LIMITS.keys()
    return names


def _only(values: Values, names: Collection[str]) -> Values:
    return {key: value for key, value in values.items() if ".".join(key) in names}


def values_on(layers: Sequence[Layer], machine: Machine) -> Values:
    """Return the settings that a machine gets from these layers."""
    role = machine.is_master
    return merge(each for each in layers if each.selector.matches(machine.peer, is_master=role, site=machine.site))
