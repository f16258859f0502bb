"""Keeps the `LIMITS` from going down when the other settings go back. No I/O."""

from collections.abc import Callable, Collection, Iterable, Sequence

from kairos_app.doctor.partial_config import read_values
from kairos_fleet.apply.difference import OwnValues
from kairos_fleet.apply.layers import Layer, Selector, Values, merge, stack
from kairos_fleet.rollout.planning import Machine
from kairos_fleet.settings import LIMITS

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
        {name for each in machines for name in lowered(each, _values(present, each), _values(earlier, each), own_of)}
    )
    if not names:
        return list(earlier), []
    layers = stack(earlier, Layer(Selector(), unset=tuple(names)))
    for layer in present:
        unset = tuple(name for name in names if any(f"{name}.".startswith(f"{each}.") for each in layer.unset))
        layers = stack(layers, Layer(layer.selector, _only(layer.values, names), unset))
    return layers, names


def _only(values: Values, names: Collection[str]) -> Values:
    return {key: value for key, value in values.items() if ".".join(key) in names}


def _values(layers: Sequence[Layer], machine: Machine) -> Values:
    role = machine.is_master
    return merge(each for each in layers if each.selector.matches(machine.peer, is_master=role, site=machine.site))
