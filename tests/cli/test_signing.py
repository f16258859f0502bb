"""The author that a command puts into its orders."""

import getpass
import socket
from types import SimpleNamespace

import pytest

from kairos_app.cli.signing import Signer, this_author
from kairos_core.crypto.identity import Identity
from kairos_core.errors import ControlError
from kairos_core.trust.signed_orders import MAX_ORDER, VALUE, Order, OrderBook, sign_order

KEY = Identity(b"1" * 32)


@pytest.fixture
def signer(monkeypatch):
    monkeypatch.delenv("SUDO_USER", raising=False)
    monkeypatch.setenv("LOGNAME", "alice")
    monkeypatch.setattr(socket, "gethostname", lambda: "laptop")
    return Signer(SimpleNamespace(put=lambda *_: None), OrderBook(KEY.peer_id, bytes(16)), KEY)


def test_with_sudo_the_author_is_the_user_who_has_called_it(signer, monkeypatch):
    monkeypatch.setenv("SUDO_USER", "bob")
    assert this_author().name == "bob@laptop"


@pytest.mark.parametrize("error", [KeyError, OSError])
def test_a_user_without_a_name_can_sign(signer, monkeypatch, error):
    def getuser():
        raise error

    monkeypatch.setattr(getpass, "getuser", getuser)
    assert signer.sign(VALUE, "a", {"value": 1}).body["author"][0] == "unknown@laptop"


def test_a_name_that_is_not_utf_8_can_sign(signer, monkeypatch):
    monkeypatch.setattr(getpass, "getuser", lambda: "j\udcf6rg")
    assert signer.sign(VALUE, "a", {"value": 1}).body["author"][0] == "j?rg@laptop"


def test_the_largest_value_still_fits(signer):
    room = MAX_ORDER - len(sign_order(Order(VALUE, "a", 1 << 41, {"value": bytes(1000)}), KEY, bytes(16)).raw) + 1000
    assert signer.sign(VALUE, "a", {"value": bytes(room)}).body == {"value": bytes(room)}
    with pytest.raises(ControlError, match="oversized"):
        signer.sign(VALUE, "a", {"value": bytes(room + 1)})


def test_an_adopted_order_keeps_its_author(signer):
    signer.adopt([Order(VALUE, "a", 1, {"value": 1, "author": ["bob@desk", 5]})])
    assert signer.book.get(VALUE, "a").body["author"] == ["bob@desk", 5]


@pytest.mark.parametrize("body", [{}, {"value": {}, "until": 1 << 40}], ids=["lasting", "expiring"])
def test_a_removal_is_adopted_only_if_there_is_something_to_remove(signer, body):
    signer.adopt([Order(VALUE, "a", 2, body)])
    signer.adopt([Order(VALUE, "a", 1, {"value": 1})])
    assert signer.book.get(VALUE, "a").body["value"] == 1
    signer.adopt([Order(VALUE, "a", 2, body)])
    assert not signer.book.get(VALUE, "a").body.get("value")
