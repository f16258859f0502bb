"""An undo of an upgrade that was interrupted before its restore can be repeated."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from kairos_fleet.cli.rollout import upgrade_to_undo_again
from kairos_fleet.rollout.order import Order

OLD = {"engine": "k3s", "version": "v1.35.2+k3s1"}
NEW = {"engine": "k3s", "version": "v1.36.3+k3s1"}
WAITING = Order(kind="kubernetes", id="a", title="Return", time=100, batches=(), target=OLD, previous=NEW, origin="o")


def client_with(order, **rollouts):
    summaries = [SimpleNamespace(kind=kind, time=time) for kind, time in rollouts.items()]
    return SimpleNamespace(orders=lambda: {"kubernetes": order}, summaries=lambda: summaries)


@pytest.mark.parametrize(
    ("kind", "rollouts"), [(None, {}), (None, {"settings": 50}), ("kubernetes", {"settings": 150})]
)
def test_the_order_that_waits_for_the_restore_stands_for_the_upgrade(kind, rollouts):
    upgrade = upgrade_to_undo_again(client_with(WAITING, **rollouts), kind)
    assert (upgrade.previous, upgrade.target) == (OLD, NEW)


@pytest.mark.parametrize(
    ("order", "kind", "rollouts"),
    [
        pytest.param(WAITING, "settings", {}, id="another kind"),
        pytest.param(WAITING, None, {"settings": 150}, id="a later rollout"),
        pytest.param(WAITING, None, {"kubernetes": 100}, id="the restore has happened"),
        pytest.param(replace(WAITING, target=NEW, previous=OLD), None, {}, id="a restore to a newer version"),
        pytest.param(replace(WAITING, origin=""), None, {}, id="no restore"),
    ],
)
def test_no_other_order_does(order, kind, rollouts):
    assert upgrade_to_undo_again(client_with(order, **rollouts), kind) is None
