"""A restore or a move goes on although a master is slow to list the volumes, or is away for a moment."""

import json
from types import SimpleNamespace

import pytest
from kairos_volumes.cli.client import VolumeClient

from kairos_app.api import retries
from kairos_app.api.client import NotFoundError
from kairos_app.api.client_errors import InterruptionError
from kairos_core import ControlError

LISTING = {"volumes": [{"claim": "default/shop"}]}
SLOW = InterruptionError("no master has listed the volumes in time")
OFFLINE = ControlError("no master is online")


@pytest.fixture(autouse=True)
def command(monkeypatch):
    monkeypatch.setattr(retries, "RETRY_PAUSE", 0)
    with retries.with_retries():
        retries.record_answer()
        yield


def client_with(*answers):
    remaining = list(answers)

    def text(*_, **__):
        if isinstance(answer := remaining.pop(0), Exception):
            raise answer
        return json.dumps(answer)

    client = VolumeClient("unix:///unused.sock")
    client.api = SimpleNamespace(text=text)
    return client


def test_a_slow_listing_is_repeated():
    assert client_with(SLOW, SLOW, LISTING).listing() == LISTING


def test_a_command_waits_for_a_master_that_has_answered_it_before():
    client = client_with(LISTING, OFFLINE, LISTING)
    assert [client.listing(), client.listing()] == [LISTING, LISTING]


@pytest.mark.parametrize("error", [OFFLINE, NotFoundError("no such path")])
def test_a_command_does_not_wait_if_there_is_no_master_or_no_plugin(error):
    with pytest.raises(ControlError, match=str(error)):
        client_with(error, LISTING).listing()
