"""How a master describes PersistentVolumes, and judges their backups."""

import json
from dataclasses import replace

import pytest
from kairos_volumes.claims import BACKUP, MACHINES, MAX_MACHINES, RESTORE, describe, successor_of, users_of
from kairos_volumes.cluster.health import Facts, problem_of, summarize
from kairos_volumes.topics import MAX_ENTRY
from kairos_volumes.volume import Report, Volume

from kairos_core import Member
from kairos_sdk.kubernetes.machines import NodeMachines
from kairos_testing.volumes import volume_object
from plugins.volumes.tests.listed import recorded
from plugins.volumes.tests.records import identity

ONE, TWO = (Member(identity(number).peer_id, f"node-{number}", node=f"node-{number}") for number in (1, 2))
VOLUME = Volume(claim="default/db", uid="uid", name="db", path="/data", node="node-1", machines=str(ONE.peer))
PRETENDER = replace(TWO, node="node-1")
GOOD = Report(time=900, deadline=2000, holders=TWO.peer.short)


def volume(owner="", **spec):
    item = volume_object("db", "node-1", "/data", uid="uid", resourceVersion="7")
    item["metadata"] |= {"uid": "old", "annotations": {MACHINES: str(owner)}}
    return item | {"spec": {key: value for key, value in (item["spec"] | spec).items() if value is not None}}


def described(item, members=(ONE, TWO), used_on=(), known=None, **metadata):
    return describe(item, {"metadata": {"uid": "uid", **metadata}}, used_on, known or recorded(members))


def facts(report=GOOD, **fields):
    known = {"volume": VOLUME, "owner": "node-1", "members": {ONE.peer.short, TWO.peer.short}, "known_for": 1000}
    good = {"is_online": True, "is_enabled": True, "unix_now": 1000}
    return Facts(report=report, **known | good | fields)


def test_backups_on_the_own_machine_are_no_problem_with_a_current_outside_copy():
    assert problem_of(facts(GOOD._replace(holders=ONE.peer.short), outside={VOLUME.claim})) is None


def test_the_machine_of_the_node_owns_a_new_volume():
    assert described(volume()) == VOLUME


@pytest.mark.parametrize("members", [[ONE, PRETENDER], [PRETENDER]])
def test_a_member_that_only_reports_the_name_of_the_node_owns_nothing(members):
    known = NodeMachines({"node-1": "uid"}, {"node-1": ("uid", ONE.peer)}, members)
    assert described(volume(), known=known).owner == (str(ONE.peer) if ONE in members else "")
    assert described(volume(ONE.peer), known=known).is_stranded is (ONE not in members)


@pytest.mark.parametrize(
    "records",
    [{}, {"node-1": ("an earlier Node", TWO.peer)}, {"node-1": ("uid", None)}],
    ids=["none", "stale", "by hand"],
)
def test_a_missing_record_strands_no_volume(records):
    known = NodeMachines({"node-1": "uid"}, records, [ONE, TWO])
    assert described(volume(ONE.peer), known=known) == VOLUME
    assert described(volume(), known=known) == replace(VOLUME, machines="")
    assert described(volume(ONE.peer), known=NodeMachines({}, records, [ONE, TWO])) == VOLUME


def test_a_host_path_without_affinity_belongs_to_the_node_of_its_pods():
    item = volume(local=None, nodeAffinity=None, hostPath={"path": "/data"})
    assert described(item, used_on=["node-1"]) == VOLUME
    assert described(item) == replace(VOLUME, node="", machines="")
    assert described(item, used_on=["node-1", "node-2"]).unsupported == "several nodes use it"
    item["metadata"]["annotations"][MACHINES] = str(ONE.peer)
    assert described(item) == VOLUME
    assert described(item, used_on=["node-2"]).is_stranded


@pytest.mark.parametrize("members", [[TWO], [replace(TWO, node="node-1")], [replace(ONE, node="renamed")]])
def test_a_volume_is_stranded_when_its_machine_is_no_longer_its_node(members):
    assert described(volume(ONE.peer), members) == replace(VOLUME, is_stranded=True)


@pytest.mark.parametrize(
    ("spec", "reason"),
    [
        ({"local": None, "csi": {"driver": "ebs"}}, "it belongs to the CSI driver ebs"),
        ({"local": None, "nfs": {"path": "/"}}, "its type is nfs"),
        ({"volumeMode": "Block"}, "it is a block device"),
    ],
)
def test_other_kinds_of_volumes_are_named(spec, reason):
    found = described(volume(**spec))
    assert (found.owner, found.is_stranded) == ("", False)
    assert problem_of(facts(None, volume=found))[:2] == (False, f"has no backup, because {reason}")


@pytest.mark.parametrize(("text", "mode"), [("no", "no"), (" False", "no"), ("live", "live"), ("typo", "")])
def test_the_annotation_of_the_claim_sets_the_mode(text, mode):
    assert described(volume(), annotations={BACKUP: text}).mode == mode


def test_an_ephemeral_volume_needs_no_backup():
    assert summarize([facts(None, volume=described(volume(), ownerReferences=[{"kind": "Pod"}]))]) is None


def test_only_placed_pods_that_have_not_ended_use_a_claim():
    def pod(claim="db", node="node-1", phase="Running"):
        volumes = [{"emptyDir": {}}, {"persistentVolumeClaim": {"claimName": claim}}]
        return {"spec": {"nodeName": node, "volumes": volumes}, "status": {"phase": phase}}

    assert users_of("default/db", [pod(), pod("other"), pod(node=""), pod(phase="Failed")]) == [pod()]


def test_a_successor_points_to_the_new_node_and_remembers_the_last_owners():
    new = successor_of(volume(f"a,{TWO.peer},b,c,d"), "id done ", (str(TWO.peer), "node-2", "node-2"))
    found = described(new)
    assert (found.node, found.restore, found.is_stranded) == ("node-2", "id done", False)
    assert found.machines.split(",") == [str(TWO.peer), "a", "b", "c", "d"][:MAX_MACHINES]
    assert "uid" not in new["metadata"]
    assert new["spec"]["claimRef"] == {"namespace": "default", "name": "db", "uid": "uid"}
    assert successor_of(volume("a"), "id failed")["metadata"]["annotations"] == {MACHINES: "a", RESTORE: "id failed"}


@pytest.mark.parametrize(
    ("it", "is_wrong", "words"),
    [
        (facts(None, is_enabled=False), False, "kairos volume enable"),
        (facts(volume=replace(VOLUME, is_stranded=True)), True, "kairos volume restore default/db"),
        (facts(volume=replace(VOLUME, is_stranded=True)), True, "its machine is gone"),
        (facts(None, volume=replace(VOLUME, machines="")), True, "no machine of Kairos is the Node node-1"),
        (facts(volume=replace(VOLUME, is_switching=True), ordered={VOLUME.uid}), False, "its pods are stopped"),
        (facts(volume=replace(VOLUME, is_switching=True), ordered={VOLUME.uid}, switching_for=900), True, "10 minutes"),
        (
            facts(volume=replace(VOLUME, is_switching=True), absent_targets={VOLUME.uid: ("peer", "new")}),
            True,
            "until new is online",
        ),
        (facts(volume=replace(VOLUME, is_switching=True)), True, "that no master continues"),
        (facts(None), True, "does not run the plugin"),
        (facts(Report(deadline=2000, error="too large")), True, "no backup yet: too large"),
        (facts(unix_now=3000), True, "since 1970-01-01 00:15 UTC: node-1 is late"),
        (facts(unix_now=3000, is_online=False), True, "node-1 is offline"),
        (facts(members={ONE.peer.short}), True, "its holders have left"),
        (facts(GOOD._replace(error="disk full")), False, "the last attempt had a problem: disk full"),
        (facts(GOOD._replace(holders=ONE.peer.short)), False, "only on its own machine"),
        (facts(GOOD._replace(live="of a timeout")), False, "inconsistent, because of a timeout"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_each_problem_has_its_reason(it, is_wrong, words):
    problem = problem_of(it)
    assert problem.is_wrong is is_wrong
    assert words in f"{problem.reason} {problem.remedy}"


@pytest.mark.parametrize(
    ("it", "first"),
    [
        (facts(volume=replace(VOLUME, is_stranded=True)), "If node-1 is only off, switch it on"),
        (facts(unix_now=3000, is_online=False), "Switch node-1 on"),
        (facts(GOOD._replace(holders=ONE.peer.short), is_online=False), "Switch node-1 on"),
        (facts(GOOD._replace(missing="a file")), "fix the cause"),
        (facts(GOOD._replace(error="/db is missing", lacks_directory=True)), "If its disk is not mounted"),
        (facts(Report(error="/db is missing", lacks_directory=True)), "If its disk is not mounted"),
    ],
    ids=["stranded", "offline", "offline with the only copy", "incomplete", "directory gone", "claim brought back"],
)
def test_advice_begins_with_the_step_that_loses_nothing_and_names_the_cost_of_a_restore(it, first):
    problem = problem_of(it)
    assert problem.remedy.startswith(first)
    assert "A restore loses the writes since its backup" in problem.remedy
    assert problem.commands[-1] == "kairos volume restore default/db"
    assert "no backup yet" not in problem.reason


def test_a_report_tells_the_master_of_a_missing_directory():
    report = Report(error="/db is missing", lacks_directory=True)
    assert Report.from_json(report.to_json(400)) == report


def test_a_recent_backup_and_a_new_volume_are_no_problem():
    fine = [facts(), facts(None, known_for=1), facts(Report(deadline=2000))]
    assert summarize(fine) == {"count": 3, "recent": 1, "problems": [], "more": 0}


def test_a_volume_on_a_node_whose_record_may_still_come_is_no_problem():
    assert problem_of(facts(None, volume=replace(VOLUME, machines=""), known_for=1)) is None


def test_a_summary_of_many_problems_fits_the_ledger_and_starts_with_the_worst():
    notes = [facts(GOOD._replace(error="x" * 400), volume=replace(VOLUME, claim=f"a/{n}")) for n in range(500)]
    summary = summarize([*notes, facts(None)])
    assert summary["problems"][0][:2] == ["default/db", True]
    assert len(summary["problems"]) + summary["more"] == 501
    assert len(json.dumps(summary)) < MAX_ENTRY + 200


@pytest.mark.parametrize("mode", ["ReadWriteMany", "ReadOnlyMany"])
@pytest.mark.parametrize("members", [[ONE, TWO], [TWO]])
def test_the_owner_of_a_shared_volume_follows_its_pod(mode, members):
    found = described(volume(ONE.peer, nodeAffinity=None, accessModes=[mode]), members, used_on=["node-2"])
    assert found == replace(VOLUME, node="node-2", machines=f"{TWO.peer},{ONE.peer}", is_shared=True)
    assert described(volume(ONE.peer, accessModes=[mode])) == VOLUME


def test_a_break_in_the_data_offers_to_exclude_the_claim():
    problem = problem_of(facts(Report(break_reason="it is empty", before_break="0a0a0a0a")))
    assert problem.commands[1].endswith("annotate pvc db kairos.io/backup=no")
