import asyncio
import os
import threading

import pytest

from kairos_core.crypto.identity import Identity
from kairos_core.errors import StoreError
from kairos_core.node.signed_orders import SignedOrders
from kairos_core.runtime.signed_orders_driver import OrderFile, SignedOrdersDriver, record_operator
from kairos_core.trust.signed_orders import REVOKE, ROLE, VALUE, Order, OrderBook, sign_order
from kairos_testing.disks import DAMAGES

KEY, NETWORK = Identity(b"k" * 32), bytes(16)
RAWS = [sign_order(Order(ROLE, subject, 1), KEY, NETWORK).raw for subject in "ab"]


def opened(state):
    return OrderFile(state, OrderBook(KEY.peer_id, NETWORK))


def raws(holder):
    return [order.raw for order in holder.book]


async def driver_for(world, state, obey=lambda: None):
    """Return a node's `SignedOrdersDriver`, and a function that delivers orders as the enrollment protocol does."""
    driver, file = (await world.peer("one")).driver, opened(state)
    signed_orders = SignedOrders(driver.replica, file.book, obey)
    trust = SignedOrdersDriver(signed_orders, file, driver, guards_routes=False)
    return trust, lambda orders: (signed_orders.take(orders), trust.flush())


async def test_signed_orders_are_saved_before_they_are_applied(world, tmp_path):
    saved = []
    _, take = await driver_for(world, tmp_path, lambda: saved.append(raws(opened(tmp_path))))
    for _ in range(2):
        take([*RAWS, b"false"])
        assert saved == [RAWS]


def test_a_damaged_line_in_the_signed_orders_file_affects_no_other_order(tmp_path):
    opened(tmp_path).save(RAWS)
    for file in tmp_path.iterdir():
        file.write_bytes(b"\xff" + file.read_bytes())
    assert raws(opened(tmp_path)) == raws(opened(tmp_path)) == RAWS[1:]


@pytest.mark.parametrize("damage", DAMAGES)
def test_damaged_signed_orders_and_operator_keys_are_restored_from_their_copies(tmp_path, damage):
    opened(tmp_path).save([*RAWS, third := sign_order(Order(ROLE, "c" * 9, 1), KEY, NETWORK).raw])
    record_operator(tmp_path, NETWORK, KEY.peer_id, None)
    for file in tmp_path.glob("o*"):
        file.write_bytes(DAMAGES[damage](file.read_bytes()))
    assert raws(opened(tmp_path)) == [*RAWS, third]
    other = Identity(b"2" * 32).peer_id
    assert record_operator(tmp_path, NETWORK, other, None) == [KEY.peer_id, other]


def test_an_unreadable_signed_orders_file_is_an_error(tmp_path):
    (tmp_path / "orders-00000000").mkdir()
    with pytest.raises(StoreError, match="cannot read"):
        opened(tmp_path)


async def test_signed_orders_take_effect_even_while_the_disk_fails(world, tmp_path):
    obeyed = []
    trust, take = await driver_for(world, tmp_path / "state", lambda: obeyed.append(raws(trust)))
    take(RAWS)
    assert obeyed == [RAWS]
    assert "cannot be saved" in trust.save_error
    (tmp_path / "state").mkdir()
    take([])
    assert (trust.save_error, raws(opened(tmp_path / "state"))) == (None, RAWS)


def test_saved_signed_orders_survive_two_changes_of_the_operator_key(tmp_path):
    second, third = Identity(b"2" * 32), Identity(b"3" * 32)

    def start(key):
        former = record_operator(tmp_path, NETWORK, key.peer_id, KEY.peer_id)
        return OrderFile(tmp_path, OrderBook(key.peer_id, NETWORK, former))

    start(KEY).save(RAWS)
    file, later = start(second), sign_order(Order(ROLE, "c", 1), second, NETWORK).raw
    unknown = sign_order(Order(ROLE, "d", 1), Identity(b"4" * 32), NETWORK).raw
    file.save([*raws(file), later, unknown])
    assert raws(start(third)) == [*RAWS, later]


def test_the_tokens_orders_outlast_an_added_key_and_a_start_without_that_key_loses_no_revocation(tmp_path):
    token = Identity(b"t" * 32)

    def start(key):
        return OrderFile(tmp_path, OrderBook(key.peer_id, NETWORK, token_key=token.peer_id))

    value = sign_order(Order(VALUE, "colour", 1, {"value": "red"}), token, NETWORK)
    revocation = sign_order(Order(REVOKE, str(KEY.peer_id), 1), KEY, NETWORK).raw
    start(token).save([value.raw])
    assert start(KEY).book.inherited_from_token() == [value]
    start(KEY).save([value.raw, revocation])
    assert raws(start(token)) == [value.raw]
    start(token).save([value.raw])
    assert raws(start(KEY)) == [value.raw, revocation]


class SlowDisk:
    """Holds each save of signed orders until `may_finish` is set."""

    def __init__(self, monkeypatch):
        self.has_begun, self.may_finish = threading.Event(), threading.Event()
        monkeypatch.setattr(os, "fsync", self._fsync)

    def _fsync(self, _):
        self.has_begun.set()
        assert self.may_finish.wait(30)


async def test_an_order_that_arrives_during_a_save_is_saved_before_either_applies(world, tmp_path, monkeypatch):
    saved = []
    trust, _ = await driver_for(world, tmp_path, lambda: saved.append(raws(opened(tmp_path))))
    disk = SlowDisk(monkeypatch)
    first = asyncio.create_task(trust.submit(RAWS[:1]))
    await asyncio.to_thread(disk.has_begun.wait)
    second = asyncio.create_task(trust.submit(RAWS[1:]))
    await asyncio.sleep(0)
    assert (saved, first.done(), second.done()) == ([], False, False)
    disk.may_finish.set()
    await asyncio.gather(first, second)
    assert saved == [RAWS]


async def test_a_cancelled_request_still_saves_and_applies_its_order(world, tmp_path, monkeypatch):
    saved = []
    trust, _ = await driver_for(world, tmp_path, lambda: saved.append(raws(opened(tmp_path))))
    disk = SlowDisk(monkeypatch)
    request = asyncio.create_task(trust.submit(RAWS))
    await asyncio.to_thread(disk.has_begun.wait)
    request.cancel()
    disk.may_finish.set()
    await asyncio.wait([request])
    assert (request.cancelled(), saved) == (True, [RAWS])


async def test_an_order_that_cannot_be_saved_is_not_acknowledged(world, tmp_path):
    trust, _ = await driver_for(world, tmp_path / "missing")
    with pytest.raises(StoreError, match=r"accepted, but .* cannot be saved"):
        await trust.submit(RAWS)
