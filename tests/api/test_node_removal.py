"""Which machine a removal means if several have the same name."""

from dataclasses import replace

import pytest

from kairos_app.api.node_removal import listed_names
from kairos_app.health.summary import MachineState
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
    assert list(listed_names(machines, "two")) == [machines[at].peer for at in meant]
    assert machines[0].peer in listed_names(machines, machines[0].peer.short)
