"""Two senders never deliver at the same time."""

import asyncio
import time
from types import SimpleNamespace

import pytest
from kairos_notify.senders import Sender
from kairos_notify.turn import SPREAD_TIME, Turn

from kairos_core import PeerId

EARLIER = [Sender(PeerId(b"\1" * 32), is_alive=True, entry={})]


@pytest.fixture
def first(monkeypatch):
    """The turn of the first sender, which gets all requests."""

    async def ask(host, peer, request):
        await asyncio.sleep(0)
        return turn.answer()

    turn = Turn(None, "webhook")
    monkeypatch.setattr("kairos_notify.turn.ask", ask)
    return turn


async def test_an_idle_sender_yields_to_a_later_one(first):
    assert await Turn(None, "webhook").is_granted_by(EARLIER)
    assert first.yields_until > time.monotonic() + 30


async def test_a_sender_refuses_during_its_delivery_and_until_the_others_know_of_it(first, monkeypatch):
    second = Turn(None, "webhook")
    with first.taken():
        assert not await second.is_granted_by(EARLIER)
        first.note_delivery()
    assert not await second.is_granted_by(EARLIER)
    assert first.yields_until < time.monotonic()
    later = time.monotonic() + SPREAD_TIME + 1
    monkeypatch.setattr("kairos_notify.turn.time", SimpleNamespace(monotonic=lambda: later))
    assert await second.is_granted_by(EARLIER)


async def test_a_sender_that_does_not_answer_holds_back_no_message(monkeypatch):
    async def ask(host, peer, request):
        return None

    monkeypatch.setattr("kairos_notify.turn.ask", ask)
    assert await Turn(None, "webhook").is_granted_by(EARLIER)
