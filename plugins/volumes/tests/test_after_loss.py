"""The offer to restore a volume that seems stranded, because a restored cluster has forgotten its last move."""

from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from kairos_volumes.cli import after_loss, loss_handler
from kairos_volumes.places import Place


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
def test_a_volume_is_restored_only_if_it_is_stranded_after_its_order_is_repeated(monkeypatch, later, offers, words):
    states = [volume(is_ahead=True), later]
    offered = []
    client = SimpleNamespace(
        listing=lambda: {"volumes": states[:1]},
        wait=lambda claim, is_done, doing, seconds: next(filter(is_done, states)),
    )
    monkeypatch.setattr(after_loss, "VolumeClient", lambda api: client)
    monkeypatch.setattr(after_loss, "_offer", lambda client, volume, source, **_: offered.append(volume))
    result = CliRunner().invoke(loss_handler.restore_stranded, ["--yes"])
    assert (result.exit_code, len(offered)) == (0, offers)
    assert words in result.output


@pytest.mark.parametrize("fields", [{"is_stranded": True}, {"machines": "new,lost"}])
def test_a_shared_volume_is_named_but_not_restored(monkeypatch, fields):
    shared = volume(is_ahead=False, is_stranded=False) | {"is_shared": True} | fields
    monkeypatch.setattr(after_loss, "VolumeClient", lambda api: SimpleNamespace(listing=lambda: {"volumes": [shared]}))
    result = CliRunner().invoke(loss_handler.restore_stranded, ["--yes"])
    assert result.exit_code == 0
    assert "which nodes share. If its data is lost: kairos volume restore shop/db" in result.output
