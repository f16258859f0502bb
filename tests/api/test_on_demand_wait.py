"""How long a command waits for a bridge that has no contact with a node. The system tests run the real bridge."""

import os
import time
from types import SimpleNamespace

import pytest

from kairos_app.api import on_demand
from kairos_app.api.on_demand import RETRY_AFTER, ClusterBridge


class Clock:
    now = 0.0
    time = staticmethod(time.time)

    def monotonic(self):
        return self.now

    def sleep(self, _):
        self.now += 1.0


@pytest.fixture
def seconds_waited(tmp_path, monkeypatch):
    """Return a function that waits in vain for a bridge which gives this reason."""
    clock = Clock()
    monkeypatch.setattr(on_demand, "time", clock)
    monkeypatch.setattr(ClusterBridge, "is_on_demand", True)
    bridge = ClusterBridge(SimpleNamespace(name="home", network=lambda: ("hash", "kairos")))
    bridge.directory = tmp_path

    def wait(reason):
        (tmp_path / "searching").write_text(reason)
        clock.now = 0.0
        assert not bridge.wait_for_nodes(30.0, 180.0)
        return clock.now

    return wait


def test_a_command_waits_longer_for_listed_members_and_says_why_once(seconds_waited, capsys):
    assert seconds_waited("the DHT lists a member") == 180
    assert capsys.readouterr() == ("", "Waiting for the cluster home: the DHT lists a member\n")


def test_the_retries_of_one_kubectl_fail_at_once_but_a_later_command_waits_again(seconds_waited, tmp_path):
    assert [seconds_waited(""), seconds_waited("")] == [30, 0]
    earlier = time.time() - RETRY_AFTER
    os.utime(tmp_path / "waited", (earlier, earlier))
    assert seconds_waited("") == 30
