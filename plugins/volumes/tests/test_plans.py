"""What a restore does with each claim of an application, and how the command waits for its pods."""

from types import SimpleNamespace

import pytest
from kairos_volumes import orders
from kairos_volumes.cli import directing, restoring
from kairos_volumes.cli.choices import Doubt, choose_backups
from kairos_volumes.cli.client import Application, VolumeClient
from kairos_volumes.cli.plans import describe_restore, plan_restore

from kairos_core import ControlError
from plugins.volumes.tests.test_choices import backup, node, volume

WORKLOAD = {"name": "Deployment default/db", "returns": True, "expects_pod": True}


def claim(name, **fields):
    known = {"claim": f"default/{name}", "path": f"/{name}", "is_stranded": False, "freeze_group": ""}
    return volume(1, **known | fields)


DB, WAL = (claim(name, freeze_group="default/db") for name in ("db", "wal"))
CACHE, MEDIA = claim("cache", mode="no"), claim("media", mode="live")


def backups_of(**moments):
    """Each moment is a time, or a time and the ID of a group."""

    def one(name, moment):
        time, group = moment if isinstance(moment, tuple) else (moment, "")
        return backup(1, time, claim=f"default/{name}", group=group)

    return {f"default/{name}": [one(name, each) for each in found] for name, found in moments.items()}


def times(chosen):
    return [each.record.time for each in chosen.values()]


def plan_of(backups, *volumes, nodes=(2,), **options):
    application = Application(volume=volumes[0], others=volumes[1:], nodes=list(map(node, nodes)), workloads=[WORKLOAD])
    return plan_restore(application, backups, **options)


def test_a_name_selects_the_backups_of_one_moment():
    backups = backups_of(db=[(10, "old"), (20, "new")], wal=[(19, "old"), (21, "new")])
    assert times(choose_backups([DB, WAL], backups, None)) == [20, 21]
    assert times(choose_backups([DB, WAL], backups, "old")) == [10, 19]


def test_a_newer_backup_of_only_one_claim_is_never_the_default():
    backups = backups_of(db=[(10, "both"), 20], wal=[(10, "both")])
    with pytest.raises(Doubt, match=r"different moments(?s:.*)kairos volume restore default/db both"):
        choose_backups([DB, WAL], backups, None)


@pytest.mark.parametrize(("is_static", "target", "is_named"), [(True, 2, True), (True, 1, False), (False, 2, False)])
def test_a_plan_names_the_manifest_of_a_static_volume_that_changes_its_node(is_static, target, is_named):
    described = claim("db", is_static=is_static) | {"name": "disk", "node": node(1)["node"]}
    said = "".join(describe_restore(plan_of(backups_of(db=[10]), described, nodes=[target])))
    assert ("your manifest of the PersistentVolume disk" in said) == is_named


def test_backups_of_single_claims_restore_with_a_warning():
    backups = backups_of(db=[10, 20], wal=[12, 25])
    assert "from different moments" in "".join(describe_restore(plan_of(backups, DB, WAL)))
    assert times(choose_backups([DB, WAL], backups, backups["default/db"][0].record.id)) == [10, 12]


def test_a_claim_whose_holders_are_offline_is_not_created_empty():
    with pytest.raises(ControlError, match="together with default/wal, of which no backup was found"):
        choose_backups([DB, WAL], backups_of(db=[10], wal=[]), None)


@pytest.mark.parametrize(("target", "action"), [(1, orders.KEEP), (2, orders.CHECK)])
def test_a_claim_that_is_not_frozen_with_the_others_is_restored_only_if_it_must_follow_them(target, action):
    backups = backups_of(db=[(10, "both")], wal=[(10, "both")], media=[5], cache=[])
    plan = plan_of(backups, DB, WAL, MEDIA, CACHE, nodes=[target])
    assert [each.action for each in plan.items] == [orders.CHECK, orders.CHECK, action, orders.KEEP]
    assert plan.items[-1].backup is None
    text = "\n".join(describe_restore(plan))
    assert ("default/cache is excluded from backups. It starts empty" in text) is (target == 2)
    assert "different moments" not in text


def test_each_doubtful_claim_with_backups_of_its_own_can_get_a_name():
    good = {name: backup(1, 1, claim=f"default/{name}") for name in ("db", "media")}
    broken = {
        name: backup(1, 2, claim=f"default/{name}", break_reason="why", before_break=good[name].record.id)
        for name in good
    }
    backups, names = {f"default/{name}": [good[name], broken[name]] for name in good}, []
    for _ in good:
        with pytest.raises(Doubt) as doubt:
            plan_of(backups, claim("db"), MEDIA, names=names)
        names.append(doubt.value.candidates["Before that"].record.id)
    assert [each.backup for each in plan_of(backups, claim("db"), MEDIA, names=names).items] == list(good.values())


def test_keeping_only_one_claim_restores_the_others_with_a_warning():
    plan = plan_of(backups_of(db=[(10, "both")], wal=[(10, "both")]), DB, WAL, only=True).decided(orders.KEEP)
    assert [each.action for each in plan.items] == [orders.KEEP, orders.CHECK]
    assert "from different moments" in "".join(describe_restore(plan))


def test_a_rollback_sets_aside_only_the_files_of_the_named_claim():
    backups = backups_of(db=[(10, "both")], wal=[(10, "both")])
    plan = plan_of(backups, DB, WAL, nodes=[1], names=["both"]).rolled_back()
    assert [each.action for each in plan.items] == [orders.REPLACE, orders.CHECK]
    with pytest.raises(ControlError, match=r"restore default/db both --to node-1 --only\n.* --replace-existing"):
        directing._decide(plan, orders.WOULD_REPLACE, "/wal has changed", yes=True)


@pytest.mark.parametrize(
    ("names", "target", "yes", "action"),
    [
        (["both"], 1, False, orders.REPLACE),
        ([], 1, False, orders.CHECK),
        (["both"], 2, False, orders.CHECK),
        (["both"], 1, True, orders.CHECK),
    ],
    ids=["named", "the newest", "on another machine", "in a script"],
)
def test_a_person_who_names_a_backup_is_not_asked_again_about_the_files_in_use(monkeypatch, names, target, yes, action):
    monkeypatch.setattr(restoring, "can_ask", lambda yes: not yes)
    backups = backups_of(db=[(10, "both")], wal=[(10, "both")])
    source = SimpleNamespace(of=lambda _: backups, absent_holders=lambda *_: [])
    application = Application(volume=DB, others=[WAL], nodes=[node(target)])
    plan = restoring.choose_plan(application, source, names, None, yes=yes)
    assert [each.action for each in plan.items] == [action, action]


@pytest.mark.parametrize(
    ("others", "holder", "line"),
    [
        ([], "peer", "- It is from the deleted claim of this name, on node-3."),
        ([node(4, name="node-3")], "peer", f"on node-3 ({node(3)['peer'][-8:]})."),
        ([], node(3)["peer"], "- Its author, node-3, has never had this volume. Any member can invent a backup."),
    ],
    ids=["held by another machine", "by a namesake", "held only by its author"],
)
def test_a_plan_names_the_machine_of_a_backup_from_an_earlier_claim(others, holder, line):
    earlier = backup(3, 10, uid="earlier")._replace(holders={holder: "holder"})
    machines = [each | {"kind": "node"} for each in (node(1), node(3), *others)]
    application = Application(volume=claim("db"), nodes=[node(1)], machines=machines)
    plan = plan_restore(application, {"default/db": [earlier]}, [earlier.record.id])
    assert line in "\n".join(describe_restore(plan))


def test_the_plan_and_the_result_call_a_renamed_machine_by_one_name(capsys):
    application = Application(volume=claim("db"), nodes=[node(1, name="attic")])
    plan = plan_restore(application, backups_of(db=[1]))
    directing._report(plan, plan.items[0], "/db.replaced")
    said = "".join(describe_restore(plan)) + capsys.readouterr().out
    assert said.count("on attic") == 3
    assert "on node-1" not in said


def test_only_pods_that_were_announced_as_pending_may_stay_so(monkeypatch, capsys):
    monkeypatch.setattr(directing.time, "sleep", lambda seconds: None)
    pods = {"is_stuck": True, "is_scheduled": False}
    arguments = SimpleNamespace(pods=lambda claim: pods), plan_of(backups_of(db=[1]), DB), 600
    restoring._wait_after_restore(*arguments, may_stay_pending=True)
    assert "stay Pending until you let them run on node-2" in capsys.readouterr().err
    with pytest.raises(ControlError, match="is not ready"):
        restoring._wait_after_restore(*arguments, may_stay_pending=False)
    pods["is_scheduled"] = True
    with pytest.raises(ControlError, match="is not ready"):
        restoring._wait_after_restore(*arguments, may_stay_pending=True)


def wait(monkeypatch, *states):
    monkeypatch.setattr(directing.time, "sleep", lambda seconds: None)
    answers = iter(states)
    client = SimpleNamespace(pods=lambda claim: next(answers, states[-1]))
    directing.wait_for_pods(client, plan_of(backups_of(db=[1]), DB), 600)


def test_the_command_outlasts_an_obstacle_that_passes(monkeypatch, capsys):
    wait(monkeypatch, {"is_stuck": True}, *[{"reason": "pulling"}] * 200, {"is_ready": True})
    assert capsys.readouterr().out == "The pods of Deployment default/db are ready.\n"


@pytest.mark.parametrize(("usual", "line"), [(600, "Waiting for the pods of"), (0, "default/db: Unschedulable")])
def test_the_reason_of_kubernetes_is_shown_only_if_it_lasts(monkeypatch, capsys, usual, line):
    monkeypatch.setattr("kairos_app.cli.progress.QUIET_TIME", 0)
    monkeypatch.setattr(directing, "USUAL_START", usual)
    wait(monkeypatch, {"is_stuck": True, "reason": "Unschedulable"}, {"is_ready": True})
    [said] = capsys.readouterr().err.splitlines()
    assert line in said


def test_the_command_fails_with_the_reason_of_kubernetes(monkeypatch):
    with pytest.raises(ControlError, match=r"is not ready: db-1: 0/2 nodes are available\. Kubernetes keeps trying"):
        wait(monkeypatch, {"is_stuck": True, "reason": "db-1: 0/2 nodes are available."})


@pytest.mark.parametrize(
    ("joining", "named", "is_another_suitable", "waits"),
    [
        ("node-1", None, True, True),
        ("node-3", None, True, False),
        ("node-3", None, False, True),
        ("node-3", "node-3", True, True),
        ("node-1", "node-2", False, False),
    ],
)
def test_a_restore_waits_only_for_a_joining_node_that_it_may_need(
    monkeypatch, joining, named, is_another_suitable, waits
):
    monkeypatch.setattr(directing.time, "sleep", lambda seconds: None)
    listing = {"volumes": [DB], "nodes": [node(2, suits_pods=is_another_suitable)]}
    answers = [listing | {"joining": [joining]}, listing]
    VolumeClient.wait_for_nodes(SimpleNamespace(listing=lambda claim: answers.pop(0)), "default/db", named)
    assert (not answers) is waits


def test_a_long_wait_for_a_joining_node_is_repeated(monkeypatch, capsys):
    monkeypatch.setattr("kairos_app.cli.progress.QUIET_TIME", 0)
    monkeypatch.setattr("kairos_app.cli.progress.REMINDER", 0)
    monkeypatch.setattr(directing.time, "sleep", lambda seconds: None)
    listing = {"volumes": [DB], "nodes": []}
    answers = [listing | {"joining": ["node-1"]}] * 2 + [listing]
    VolumeClient.wait_for_nodes(SimpleNamespace(listing=lambda claim: answers.pop(0)), "default/db", None)
    assert capsys.readouterr().err.count("Waiting until Kubernetes can use node-1") == 3
