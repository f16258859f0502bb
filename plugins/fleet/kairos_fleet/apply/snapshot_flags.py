"""Keeps the retention of k3s' own snapshots from going down when the applied settings go back. No I/O."""

import json
from collections.abc import Iterable, Sequence

from kairos_app.doctor.partial_config import SettingText
from kairos_fleet.apply.layers import Layer, Selector, stack
from kairos_fleet.apply.limits import OwnReader, values_on
from kairos_fleet.definition.snapshot_retention import flags_to_keep, has_retention, pattern_of
from kairos_fleet.rollout.planning import Machine

ARGS = ("k3s", "args")

_NO_FLAGS = SettingText("[]", "[]")


def keeping_snapshots(
    earlier: Sequence[Layer], present: Sequence[Layer], machines: Iterable[Machine], own_of: OwnReader
) -> tuple[list[Layer], list[str]]:
    """Return earlier settings with which no master keeps fewer snapshots, and the flags that are added for that."""
    layers = list(earlier)
    kept = set()
    for master in (each for each in machines if each.is_master):
        before = values_on(present, master).get(ARGS, _NO_FLAGS)
        after = values_on(earlier, master).get(ARGS, _NO_FLAGS)
        if before == after or not (has_retention(before.yaml) or has_retention(after.yaml)):
            continue
        own = json.dumps((own_of(master) or {}).get(".".join(ARGS)))
        if flags := flags_to_keep(f"{own} {before.yaml}", f"{own} {after.yaml}"):
            for flag, count in flags.items():
                after = SettingText(_with_flag(after.yaml, flag, count), _with_flag(after.shown, flag, count))
                kept.add(f"{flag}={count}")
            # The list may have flags that are only for this machine.
            layers = stack(layers, Layer(Selector(peers=(str(master.peer),)), {ARGS: after}))
    return layers, sorted(kept)


def _with_flag(items: str, flag: str, count: int) -> str:
    """Edit the text of a list, so that the other items keep their spelling."""
    changed, found = pattern_of(flag).subn(rf"\g<start>{count}", items)
    if found:
        return changed
    others = items[1:-1] if items.startswith("[") else items
    return f'[{others}, "{flag}={count}"]' if others else f'["{flag}={count}"]'
