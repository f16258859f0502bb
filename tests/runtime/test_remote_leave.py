"""One machine asks another to leave: which machines may ask, and which requests are refused."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from kairos_core.cluster.paxos import Decision
from kairos_core.cluster.view import NodeEntry, Report, View
from kairos_core.errors import ControlError
from kairos_core.ledger.ledger import draft
from kairos_core.model import PeerId
from kairos_core.runtime import remote_leave
from kairos_core.runtime.remote_leave import LEAVE_REQUEST, check_leave_request, obey_leave_requests

MASTER, WORKER, OTHER, BRIDGE, SILENT, UNKNOWN = (PeerId(bytes([number]) * 32) for number in range(6))
DECISION = Decision("c1", MASTER, "")


def view_of(me: PeerId) -> View:
    nodes = {peer: NodeEntry(peer) for peer in (MASTER, WORKER, OTHER, SILENT)}
    nodes[BRIDGE] = NodeEntry(BRIDGE, kind="operator")
    return View(me, nodes=nodes, alive=frozenset(nodes) - {SILENT}, reports={MASTER: Report(engine="ready")})


@pytest.mark.parametrize(
    ("me", "peer", "reason"),
    [
        (OTHER, WORKER, "only a master or `kairos bridge`"),
        (BRIDGE, MASTER, "no other master is ready"),
        (BRIDGE, SILENT, "does not answer"),
        (MASTER, BRIDGE, "is not a machine"),
    ],
)
def test_an_invalid_leave_request_is_refused_with_the_reason(me: PeerId, peer: PeerId, reason: str) -> None:
    with pytest.raises(ControlError, match=reason):
        check_leave_request(view_of(me), DECISION, peer)


@pytest.mark.parametrize("value", [LEAVE_REQUEST, {"role": "none"}])
@pytest.mark.parametrize("asker", [MASTER, BRIDGE, OTHER, UNKNOWN])
async def test_only_a_master_or_kairos_bridge_can_make_another_machine_leave(monkeypatch, asker, value) -> None:
    async def changes():
        yield

    monkeypatch.setattr(remote_leave, "request_leave", leave := AsyncMock())
    driver = SimpleNamespace(me=WORKER, changes=changes, get=lambda *place: draft(asker, *place, value))
    reconciler = SimpleNamespace(look=lambda: view_of(WORKER), actions=SimpleNamespace(decision=DECISION))
    await obey_leave_requests(driver, reconciler)
    assert leave.called == (asker in (MASTER, BRIDGE) and "leave" in value)
