"""Which machine a removal means if several have the same name."""

from dataclasses import replace

import pytest

from kairos_app.api.node_removal import listed_machines
from kairos_app.health.summary import MachineState
from kairos_core.cluster.machine_lookup import match_machines
from kairos_testing.control import fake_machine


@pytest.mark.parametrize(
    ("states", "meant"),
    [
        (("removed", "silent", "removed"), [1]),
        (("removed", "ready"), [1]),
        (("removed", "silent", "ready"), [1, 2]),
        (("removed",), [0]),
    ],
)
def test_a_removed_machine_does_not_make_a_name_ambiguous(states: tuple[str, ...], meant: list[int]) -> None:
    machines = [replace(fake_machine(at + 1), name="two", state=MachineState(each)) for at, each in enumerate(states)]
    listed = listed_machines(machines)
    assert match_machines("two", listed, lambda each: each) == [listed[at] for at in meant]
    assert match_machines(machines[0].peer.short, listed, lambda each: each) == listed[:1]
