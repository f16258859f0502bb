"""The messages and the kept files of a push while it waits for the nodes, in virtual time."""

import time

import pytest
from kairos_images.catalog import CURRENT, INCOMPLETE, Image
from kairos_images.cli.pushing import publish

from kairos_core import ControlError, PeerId
from kairos_sdk.blobs.store import Blob

SIZE = 20_000_000
FILES = (Blob("0" * 64, SIZE),)
IMAGE = Image(name="shop:1", state=INCOMPLETE, time=1, source=PeerId(bytes(32)), architectures=(), files=FILES)


class Bridge:
    """The tags and the API of a bridge whose only node fetches 10 kB/s, except in the seconds of `outage`."""

    def __init__(self, monkeypatch, outage):
        self.api = self
        self.versions = {}
        self._now = 0
        self._done = 0
        self._outage = outage
        monkeypatch.setattr(time, "monotonic", lambda: self._now)
        monkeypatch.setattr(time, "sleep", self._sleep)

    def _sleep(self, _):
        self._done += 0 if self._now in self._outage else 10_000
        self._now += 1

    def read(self, _):
        return dict(self.versions)

    def write(self, _, versions):
        self.versions = versions

    def status(self):
        return self.get("status")

    def get(self, route, *_):
        is_online = self._now not in self._outage
        if route == "status":
            return {"machines": [{"kind": "node", "alive": is_online}]}
        if route == "image-progress":
            return {"done": self._done, "total": SIZE} if is_online else {"is_waiting": True}
        row = {"holders": [], "copying": [], "problems": []}
        if is_online:
            row["copying" if self._done < SIZE else "holders"] = ["one"]
        return [{"reference": IMAGE.reference, "state": INCOMPLETE, "size": SIZE, **row}]


def test_a_push_shows_its_progress_and_outlasts_an_outage_and_its_default_limit(monkeypatch, capsys):
    bridge = Bridge(monkeypatch, range(1001, 1601))
    publish(bridge, IMAGE, 900, extends=True)
    assert list(bridge.versions) == [CURRENT]
    output = capsys.readouterr().err
    assert "to one: 2.0 MB of 20.0 MB, 10.0 kB/s, 30 min left" in output
    assert "10.0 MB of 20.0 MB, waiting for the connection" in output


@pytest.mark.parametrize(
    ("outage", "message"),
    [(range(9999), "no node is online"), (range(99, 9999), "To continue, push again"), ((), "To continue, push again")],
)
def test_a_push_that_gives_up_lets_the_nodes_keep_their_files(monkeypatch, outage, message):
    bridge = Bridge(monkeypatch, outage)
    with pytest.raises(ControlError, match=message):
        publish(bridge, IMAGE, 900)
    assert list(bridge.versions) == [INCOMPLETE]
