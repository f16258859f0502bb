"""The offer to restore volumes while a restored cluster does not know yet where they are, or who is lost."""

import json
from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from kairos_volumes.cli import after_loss, loss_handler
from kairos_volumes.places import Place

from kairos_app.api.client import NotFoundError
from kairos_core import ControlError
from kairos_core.interfaces.loss import Recovery


def recover():
    loss_handler.VolumesLossHandler().recover(Recovery(api=None, yes=True))


def volume(*, is_ahead, is_stranded=True, is_target_offline=False):
    states = {"is_stranded": is_stranded, "is_online": not is_stranded, "progress": "", "mode": "", "machines": "peer"}
    order = {"id": "order", "node": "node-2", "is_target_offline": is_target_offline}
    return {"claim": "shop/db", "order": order, "place": Place(is_ahead=is_ahead).to_json(), **states}


@pytest.mark.parametrize(
    ("later", "offers", "words"),
    [
        (volume(is_ahead=False, is_stranded=False), 0, ""),
        (volume(is_ahead=True, is_target_offline=True), 0, "was to node-2, which is offline"),
        (volume(is_ahead=False), 1, "is stranded"),
    ],
    ids=["the target has the data", "the target is offline", "the target is lost"],
)
def test_a_volume_is_restored_only_if_it_is_stranded_after_its_order_is_repeated(
    monkeypatch, capsys, later, offers, words
):
    states = [volume(is_ahead=True), later]
    offered = []
    client = SimpleNamespace(
        listing=lambda: {"volumes": states[:1]},
        wait=lambda claim, is_done, doing, seconds: next(filter(is_done, states)),
    )
    monkeypatch.setattr(after_loss, "VolumeClient", lambda api, lost: client)
    monkeypatch.setattr(after_loss, "_offer", lambda client, volume, source, **_: offered.append(volume))
    recover()
    assert len(offered) == offers
    assert words in "".join(capsys.readouterr())


@pytest.mark.parametrize("fields", [{"is_stranded": True}, {"machines": "new,lost"}])
def test_a_shared_volume_is_named_but_not_restored(monkeypatch, capsys, fields):
    shared = volume(is_ahead=False, is_stranded=False) | {"is_shared": True} | fields
    monkeypatch.setattr(
        after_loss, "VolumeClient", lambda api, lost: SimpleNamespace(listing=lambda: {"volumes": [shared]})
    )
    recover()
    output = "".join(capsys.readouterr())
    assert "which nodes share. Check its files first." in output
    assert "If its data is lost: kairos volume restore shop/db" in output


def offers_after_a_restore(monkeypatch, *states):
    """Return the offers of `restore --yes` for the lost master "peer". Each look at the claim shows the next state."""
    states = [{"unsupported": "", "node": "node-1", **each} for each in states]
    offered = []

    def text(_, query):
        if not query["claim"]:
            return json.dumps({"volumes": [{**states[0], "place": None, "order": None}]})
        return json.dumps({"volumes": [states.pop(0) if states[1:] else states[0]]})

    monkeypatch.setattr("kairos_volumes.cli.client.ApiClient", lambda _: SimpleNamespace(text=text))
    monkeypatch.setattr(after_loss, "_offer", lambda client, volume, source, **_: offered.append(volume["claim"]))
    after_loss.restore_lost_volumes(Recovery(api=None, yes=True, lost={"peer"}))
    return offered


OFFLINE = volume(is_ahead=False, is_stranded=False) | {"is_online": False}


@pytest.mark.parametrize("is_removed_yet", [False, True])
def test_the_volume_of_a_lost_master_is_restored_before_and_after_it_counts_as_removed(monkeypatch, is_removed_yet):
    assert offers_after_a_restore(monkeypatch, OFFLINE | {"is_stranded": is_removed_yet}) == ["shop/db"]


@pytest.mark.parametrize("is_removed_yet", [False, True])
def test_a_volume_that_has_moved_to_the_lost_master_since_the_backup_is_restored(monkeypatch, is_removed_yet):
    moved = volume(is_ahead=True, is_stranded=False, is_target_offline=not is_removed_yet)
    moved |= {"machines": "worker", "place": Place(machines="peer,worker", is_ahead=True).to_json()}
    assert offers_after_a_restore(monkeypatch, moved, moved, OFFLINE) == ["shop/db"]


def test_the_volume_of_an_offline_worker_is_only_named(monkeypatch, capsys):
    assert offers_after_a_restore(monkeypatch, OFFLINE | {"machines": "worker,peer"}) == []
    assert "If that machine is lost: kairos volume restore shop/db" in capsys.readouterr().out


def test_a_lost_master_that_has_returned_keeps_its_volume(monkeypatch):
    assert offers_after_a_restore(monkeypatch, OFFLINE | {"is_online": True}) == []


@pytest.mark.parametrize("has_volumes", [True, False])
def test_a_command_fails_if_no_master_lists_the_volumes_that_the_ledger_knows_of(monkeypatch, has_volumes):
    def listing():
        raise ControlError("no master is online.")

    def get(*_):
        if not has_volumes:
            raise NotFoundError("no such bucket")
        return {"master": {"owners": ["peer"]}}

    client = SimpleNamespace(listing=listing, backups=list, api=SimpleNamespace(get=get))
    monkeypatch.setattr(after_loss, "VolumeClient", lambda api, lost: client)
    monkeypatch.setattr(after_loss, "JOIN_TIME", 0)
    failure = pytest.raises(ControlError, match="no volume was restored: no master is online")
    with failure if has_volumes else nullcontext():
        recover()
