"""A member that cannot use a new network secret stops a rotation only if the cluster may need it."""

from types import SimpleNamespace

import pytest

from kairos_app.cli.security.rotate import plan_rotation
from kairos_core import ControlError, Identity


def plan(kind: str, *, force: bool):
    common = {"is_alive": True, "is_new": True}
    good, odd = (str(Identity(bytes([number]) * 32).peer_id) for number in (1, 2))
    members = [
        common | {"peer": good, "name": "good", "is_bridge": False, "can_follow": True},
        common | {"peer": odd, "name": "odd", "is_bridge": kind == "bridge", "can_follow": False},
    ]
    state = {"members": members, "eras": [], "me": good, "is_waiting": False, "is_introduced": True}
    signer = SimpleNamespace(
        client=SimpleNamespace(get=lambda _: state),
        book=SimpleNamespace(revoked=()),
        subject=lambda _: {"is_master": kind == "master"},
    )
    return plan_rotation(signer, force=force)


@pytest.mark.parametrize(("kind", "force"), [("bridge", False), ("worker", True)])
def test_a_member_that_cannot_follow_is_left_out_and_named(kind, force):
    made = plan(kind, force=force)
    assert [row["name"] for row in made.members] == ["good"]
    assert "Locked out" in made.lines[-1]
    assert "odd (" in made.lines[-1]


@pytest.mark.parametrize(("kind", "force"), [("worker", False), ("master", True)])
def test_a_rotation_does_not_lock_out_a_master_or_an_unforced_worker(kind, force):
    with pytest.raises(ControlError, match="would lock out odd"):
        plan(kind, force=force)
