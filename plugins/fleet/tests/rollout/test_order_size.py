"""A rollout either fits into a signed order, with room for later changes, or is refused before it starts."""

from dataclasses import replace

import pytest
from kairos_fleet.client.rollouts import Proposal, order_for
from kairos_fleet.rollout.order import Mode, key_of, prefix
from kairos_fleet.rollout.planning import Machine, plan_batches

from kairos_core import PeerId
from kairos_core.crypto.identity import Identity
from kairos_core.trust import signed_orders
from kairos_sdk.errors import OperationError

KEY = Identity(bytes(32))
MACHINES = [Machine(peer=PeerId(number.to_bytes(32)), name=f"w{number}") for number in range(1999)]


def order_of(count: int, batch_size: int | None):
    machines = MACHINES[:count]
    proposal = Proposal(kind="restart", title="Restart", machines=machines, target={"what": "agent"})
    return order_for(proposal, plan_batches(machines, canary=True, size=batch_size), str(KEY.peer_id))


@pytest.mark.parametrize("batch_size", [None, 1, 3])
def test_the_largest_rollout_can_still_be_aborted_and_skip_machines(batch_size):
    with pytest.raises(OperationError, match=r"has 1,999 machines, but its signed order has room for about 1,\d\d\d"):
        order_of(1999, batch_size)
    count = 1300
    while True:
        try:
            order = order_of(count, batch_size)
            break
        except OperationError:
            count -= 10
    assert count >= 1100
    skipped = " ".join(key_of(each.peer) for each in MACHINES[:60])
    body = {"value": replace(order, mode=Mode.ABORTED, skipped=skipped).to_json()}
    unsigned = signed_orders.Order(signed_orders.VALUE, f"{prefix('c' * 32)}restart", 1 << 41, body)
    assert len(signed_orders.sign_order(unsigned, KEY, bytes(16)).raw) <= signed_orders.MAX_ORDER
