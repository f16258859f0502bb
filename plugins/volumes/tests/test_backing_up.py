"""A command that waits for a volume's backup, while another command works on the same volume."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from kairos_volumes.cli import backing_up
from kairos_volumes.orders import BackupOrder

from kairos_core import ControlError

LATER = "0b0b0b0b"


def volume(order="0a0a0a0a", owner="one"):
    states = {"is_switching": False, "is_stranded": False, "is_online": True, "problem": None}
    return {"claim": "shop/db", "uid": "uid", "machines": owner, "node": owner, "report": {"order": order}, **states}


class Client:
    """Shows one of `states` at each look. If `is_replaced`, another command signs its order after this one."""

    def __init__(self, *states, is_replaced):
        self._states = states
        self._is_replaced = is_replaced
        self._order = None

    def orders(self, purpose):
        def send(kind, claim, value):
            self._order = BackupOrder.from_json(value)

        return send

    def signed_value(self, kind, claim):
        return (replace(self._order, id=LATER, accepts=False) if self._is_replaced else self._order).to_json()

    def wait(self, claim, is_done, doing, seconds):
        for state in self._states:
            if is_done(state):
                return state
        raise TimeoutError

    def backups(self, claim):
        return [SimpleNamespace(record=SimpleNamespace(author="one", order=LATER, missing=""))]


@pytest.fixture(autouse=True)
def _silent(monkeypatch):
    monkeypatch.setattr(backing_up, "_say_result", lambda *_: None)


def test_the_backup_of_a_later_order_ends_the_wait():
    client = Client(volume(), volume(LATER), is_replaced=True)
    assert backing_up.take_backups(client, [volume()], 100)["shop/db"].record.order == LATER


def test_the_backup_of_an_earlier_order_does_not_end_the_wait():
    with pytest.raises(TimeoutError):
        backing_up.take_backups(Client(volume(), volume(), is_replaced=False), [volume()], 100)


def test_a_later_order_does_not_stand_in_for_one_that_accepts_a_break():
    client = Client(volume(), volume(LATER), is_replaced=True)
    with pytest.raises(ControlError, match="kairos volume backup shop/db --accept"):
        backing_up.take_backups(client, [volume()], 100, accepts=True)


def test_the_wait_ends_if_the_volume_moves_to_another_machine():
    client = Client(volume(), volume(owner="two"), is_replaced=False)
    with pytest.raises(ControlError, match="shop/db has moved to two meanwhile"):
        backing_up.take_backups(client, [volume()], 100)
