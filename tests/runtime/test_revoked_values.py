"""The values of a revoked machine are ignored, and other members can set them again."""

import pytest

from kairos_core.trust.signed_orders import REVOKE


@pytest.fixture
async def pair(world):
    member, stolen = await world.peer("member"), await world.peer("stolen")
    for peer in (member, stolen):
        peer.write("peers", {"addresses": [str(peer.address)]})
    stolen.driver.publish("values", "names/db", ["192.0.2.66"])
    await world.meet(member, stolen)
    await member.until(lambda: member.reads("values", "names/db"))
    return member, stolen


@pytest.mark.parametrize(("reason", "is_seen"), [(REVOKE, False), ("non-member", True)])
async def test_the_ledger_values_of_a_machine_are_hidden_only_if_it_is_revoked(pair, reason, is_seen):
    member, stolen = pair
    member.driver.screen.hide(reason, [stolen.id])
    assert bool(member.reads("values", "names/db")) == is_seen
    assert bool(list(member.driver.entries("values"))) == is_seen


@pytest.mark.parametrize("value", [["192.0.2.66"], None])
async def test_a_member_can_overwrite_or_delete_a_value_written_by_a_revoked_machine(pair, value):
    member, stolen = pair
    member.driver.screen.hide(REVOKE, [stolen.id])
    assert member.driver.publish("values", "names/db", value)
    assert member.reads("values", "names/db") == value
