"""The orders that a restore signs while a rollout is in progress."""

from types import SimpleNamespace

import pytest
from kairos_fleet.apply.layers import Layer, Selector
from kairos_fleet.client.settings import FormerKeyError
from kairos_fleet.definition.kubernetes_target import Target
from kairos_fleet.definition.record import KUBERNETES, SETTINGS, Definition
from kairos_fleet.recovery import definition as restore_definition
from kairos_fleet.recovery.definition import Rollback
from kairos_fleet.rollout.order import Order
from kairos_fleet.rollout.summary import Status

from kairos_app.doctor.partial_config import SettingText
from kairos_core import ControlError, Identity, Snapshot

MASTER = Identity(bytes(32)).peer_id
SNAPSHOT = Snapshot(engine="k3s", version="v1.33.0", kind="sqlite", cluster_uid="uid", node_name="boss")


def restore(monkeypatch, kind, status, *, ends_rollouts=True):
    """Restore a backup that has the cluster's definition. Return the plan, and the kinds of the signed orders."""
    rollouts = [SimpleNamespace(kind=kind, title="Change", status=status, has_completed=status is Status.COMPLETE)]
    signed = []
    client = SimpleNamespace(
        definition={"uid": "uid"},
        successors={},
        orders=dict,
        machines=list,
        summaries=lambda: rollouts,
        sign=signed.append,
    )
    monkeypatch.setattr(restore_definition, "RolloutClient", lambda _: client)
    monkeypatch.setattr(Definition, "from_json", lambda _: Definition())
    monkeypatch.setattr(restore_definition, "SettingsFile", lambda *_: SimpleNamespace(target={}, upload=str))
    session = SimpleNamespace(client=None, signer=SimpleNamespace(outdated={}), staged_version=SNAPSHOT.version)
    rollback = Rollback(session, SimpleNamespace(targets={}, snapshot=SNAPSHOT), ends_rollouts=ends_rollouts)
    plan = rollback.plan()
    rollouts.clear()  # it may complete while the operator reads the plan
    rollback.order("origin", MASTER)
    return plan, [order.kind for order in signed]


@pytest.mark.parametrize("kind", [KUBERNETES, SETTINGS])
@pytest.mark.parametrize("status", [Status.RUNNING, Status.PAUSED])
def test_a_restore_supersedes_a_rollout_in_progress(monkeypatch, kind, status):
    line = "- The rollout 'Change' ends, and the machines return to the state of the backup."
    assert restore(monkeypatch, kind, status) == ([line], [kind])


def test_a_restore_leaves_other_rollouts_alone(monkeypatch):
    assert restore(monkeypatch, SETTINGS, Status.COMPLETE) == ([], [])
    assert restore(monkeypatch, "agent", Status.RUNNING) == ([], [])


def test_a_move_of_the_master_lets_a_rollout_continue(monkeypatch):
    assert restore(monkeypatch, SETTINGS, Status.RUNNING, ends_rollouts=False) == ([], [])


@pytest.mark.parametrize(
    ("now", "then", "effect"),
    [
        ("p2p.offsite.secret_key=new", "p2p.site=shop", "is not continued"),
        ("p2p.offsite.secret_key=new", "p2p.offsite.secret_key=old", "returns to the destination and the access key"),
        ("p2p.offsite.secret_key=new p2p.site=shop", "p2p.offsite.secret_key=new", ""),
        ("p2p.site=shop", "p2p.offsite.secret_key=old", ""),
    ],
)
def test_the_plan_says_if_the_outside_copy_ends_or_changes(monkeypatch, now, then, effect):
    def open_layers(_, target):
        pairs = (each.split("=") for each in target["text"].split())
        return [Layer(Selector(), {tuple(name.split(".")): SettingText(value, "") for name, value in pairs})], True

    monkeypatch.setattr(restore_definition, "RolloutClient", lambda _: SimpleNamespace(definition={"uid": "uid"}))
    monkeypatch.setattr(restore_definition, "open_layers", open_layers)
    monkeypatch.setattr(Definition, "from_json", lambda _: Definition(targets={SETTINGS: {"text": now}}))
    source = SimpleNamespace(targets={SETTINGS: {"text": then}}, snapshot=None)
    _, *lines = Rollback(SimpleNamespace(client=None, signer=SimpleNamespace(outdated={})), source).plan()
    assert [effect in line for line in lines] == ([True] if effect else [])


def restore_with_unreadable_settings(monkeypatch, now, then):
    def open_layers(*_):
        raise FormerKeyError("the settings are encrypted for a former operator key")

    client = SimpleNamespace(definition={"uid": "uid"}, orders=dict, machines=list, summaries=list)
    monkeypatch.setattr(restore_definition, "RolloutClient", lambda _: client)
    monkeypatch.setattr(restore_definition, "open_layers", open_layers)
    monkeypatch.setattr(Definition, "from_json", lambda _: Definition(targets={SETTINGS: now}))
    said = []
    session = SimpleNamespace(client=None, signer=SimpleNamespace(outdated={}), staged_version="", say=said.append)
    rollback = Rollback(session, SimpleNamespace(targets={SETTINGS: then}, snapshot=None))
    rollback.order("origin", MASTER)
    rollback.require_settings()
    return said


def test_a_restore_fails_at_its_end_only_if_the_unreadable_settings_differ_from_the_present_ones(monkeypatch):
    with pytest.raises(ControlError, match=r"without the applied settings of its backup: .*former operator key"):
        restore_with_unreadable_settings(monkeypatch, {"sha256": "new"}, {"sha256": "old"})
    [remark] = restore_with_unreadable_settings(monkeypatch, {"sha256": "old"}, {"sha256": "old"})
    assert remark.startswith("The applied settings stay as they are")


def restore_during_upgrade(monkeypatch, status, *, staged=SNAPSHOT.version, is_old_backup=False, begins_late=False):
    """Restore a backup from before an upgrade to v1.34.0. Return the versions that the restore orders."""
    before = Target("k3s", staged).to_json()
    target = Target("k3s", "v1.34.0").to_json()
    upgrade = Order(kind=KUBERNETES, id="1", title="Upgrade", time=1, batches=(), target=target, previous=before)
    summary = SimpleNamespace(kind=KUBERNETES, title="Upgrade", status=status, has_completed=status is Status.COMPLETE)
    orders = {} if begins_late else {KUBERNETES: upgrade}
    signed = []

    def connect(_):
        return SimpleNamespace(
            definition={"uid": "uid"},
            successors={},
            orders=dict(orders).copy,
            machines=list,
            summaries=lambda: [summary] if orders else [],
            sign=signed.append,
        )

    monkeypatch.setattr(restore_definition, "RolloutClient", connect)
    monkeypatch.setattr(Definition, "from_json", lambda _: Definition(targets={KUBERNETES: before}))
    session = SimpleNamespace(client=None, signer=SimpleNamespace(outdated={}), staged_version=staged, say=str)
    source = SimpleNamespace(targets=None if is_old_backup else {}, snapshot=SNAPSHOT)
    rollback = Rollback(session, source, ends_rollouts=True)
    orders[KUBERNETES] = upgrade
    rollback.order("origin", MASTER)
    return [order.target["version"] for order in signed]


@pytest.mark.parametrize("status", list(Status))
@pytest.mark.parametrize("is_old_backup", [False, True])
@pytest.mark.parametrize("begins_late", [False, True])
def test_a_restore_takes_back_an_upgrade_in_any_state(monkeypatch, status, is_old_backup, begins_late):
    ordered = restore_during_upgrade(monkeypatch, status, is_old_backup=is_old_backup, begins_late=begins_late)
    assert ordered == [SNAPSHOT.version]


def test_without_the_backups_version_the_machines_return_to_the_one_that_the_master_has_checked(monkeypatch):
    assert restore_during_upgrade(monkeypatch, Status.RUNNING, staged="v1.33.5") == ["v1.33.5"]
