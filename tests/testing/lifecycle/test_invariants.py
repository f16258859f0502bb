"""The lifecycle test's invariants notice each kind of damage, and accept a sound cluster."""

from dataclasses import replace
from pathlib import Path

import pytest

from kairos_testing.lifecycle import KubernetesProcess
from kairos_testing.lifecycle.checking import advised_commands
from kairos_testing.lifecycle.invariants import problems_of
from kairos_testing.lifecycle.model import Contents, Definition, Halt, Image, Model, Volume
from kairos_testing.lifecycle.observation import ApiView, MachineView, Node, Observation, VolumeView, nodes_by_machine
from kairos_testing.lifecycle.stored_backups import StoredBackup

MASTER = KubernetesProcess(version="v1.34.1", is_master=True, max_pods=120, has_shared_settings=True)
API = ApiView(uid="ours", nodes={"one": Node(is_cordoned=True)}, objects=frozenset({"item-1"}))
ROW = {"name": "one", "state": "ready", "alive": True, "role": "master", "message": ""}
ROW["details"] = {"kubernetes": "v1.34.1"}
SOUND = Observation(
    machines={"one": MachineView(disk="a", process=MASTER)}, api=API, members=[ROW], rollout_machines=["one"]
)
HALTED = {"id": "r", "title": "Apply", "status": "halted", "machines": [{"name": "one", "step": "failed"}]}


@pytest.fixture
def model():
    definition = Definition(version="v1.34.1", master_pods=120)
    contents = Contents(definition=definition, objects=frozenset({"item-1"}), cordons={"one": "a"})
    return Model(contents=contents, has_shared_settings=True, uid="ours")


def running(**changes):
    return {"machines": {"one": MachineView(disk="a", process=replace(MASTER, **changes))}}


def test_a_pod_that_was_deleted_from_a_live_node_is_a_problem(model):
    problems = problems_of(model, replace(SOUND, wrongly_evicted=frozenset({"one"})))
    assert problems[0].startswith("live_nodes_keep_their_pods: failover has deleted the pod of one")


def test_a_sound_cluster_has_no_problems(model):
    assert problems_of(model, SOUND) == []


@pytest.mark.parametrize(
    ("damage", "problem"),
    [
        ({"api": "refused"}, "the API was not read"),
        ({"api": replace(API, uid="theirs")}, "UID has changed"),
        ({"api": replace(API, objects=frozenset())}, "objects are missing: item-1"),
        ({"api": replace(API, colleagues=frozenset({"eve"}))}, "colleagues should be gone: eve"),
        ({"api": replace(API, nodes={**API.nodes, "one-x": Node()})}, "Nodes should be gone: one-x"),
        ({"api": replace(API, nodes={"one": Node()})}, "the user's cordon of one is gone"),
        ({"api": replace(API, nodes={"one": Node(is_ready=False, is_cordoned=True)})}, "one is not Ready"),
        (running(version="v1.33.0"), "one runs with v1.33.0 instead of v1.34.1"),
        (running(max_pods=None), "one runs with max-pods None instead of 120"),
        (running(has_shared_settings=False), "without the settings that all masters must share"),
        ({"members": [ROW, {**ROW, "alive": False, "state": "removed"}]}, "the status lists one, one"),
        ({"changed_foreign_files": {"one": [], "gone": ["/etc/x"]}}, "changed or deleted on gone: /etc/x"),
        ({"rollout_machines": ["one", "gone"]}, "a rollout lists gone, one"),
    ],
)
def test_damage_is_found_and_a_healthy_status_is_then_wrong(model, damage, problem):
    found = "\n".join(problems_of(model, replace(SOUND, **damage)))
    assert problem in found
    assert "the status is healthy nevertheless" in found


@pytest.mark.parametrize(
    ("node", "data", "held", "problem"),
    [
        ("one", 5, "last", ""),
        ("one", 6, "last", ""),
        ("one", 4, "older", ""),
        ("one", 4, "last", "has the write 4 on one, but its last backup has 5"),
        ("one", 4, "later", "has the write 4 on one, but its last backup has 5"),
        ("one", None, "older", "has no data on one"),
        ("gone", None, "last", "is on no machine"),
    ],
)
def test_a_volume_needs_the_data_of_its_last_backup_while_a_copy_exists(model, node, data, held, problem):
    model.contents = replace(model.contents, claims=frozenset({"shop/db"}))
    scheduled = frozenset({"later"})
    model.volumes["shop/db"] = Volume(export=Path(), saved=5, disk="lost", backup="last", scheduled=scheduled)
    backups = {"one": frozenset({StoredBackup(time=1, id=held, claim="shop/db")})}
    found = problems_of(model, replace(SOUND, volumes={"shop/db": VolumeView(node=node, data=data, backups=backups)}))
    assert found[:1] == ([f"volumes_have_their_data: the volume shop/db {problem}"] if problem else [])


def test_a_cordon_that_the_user_did_not_set_is_found(model):
    model.contents = replace(model.contents, cordons={})
    assert "cordoned, but not by the user" in problems_of(model, SOUND)[0]


def test_a_first_start_needs_a_definition_that_was_in_force_since_the_last_check(model):
    machine = MachineView(disk="a", process=MASTER, first_starts=[replace(MASTER, max_pods=None)])
    seen = replace(SOUND, machines={"one": machine})
    assert "one first started as a master with max-pods None" in problems_of(model, seen)[0]
    model.recent.add(Definition(version="v1.34.1"))
    assert problems_of(model, seen) == []


def test_the_status_of_a_sound_cluster_must_not_complain(model):
    assert problems_of(model, replace(SOUND, complaints=["oh"])) == ["status_is_truthful: the status says: oh"]


def test_a_halted_rollout_must_be_shown_and_must_not_go_on(model):
    model.halt, model.tolerates_halt = Halt(id="r", failed=frozenset({"one"})), True
    seen = replace(SOUND, rollouts=[HALTED], complaints=["the rollout has halted"])
    assert problems_of(model, seen) == []
    assert "does not mention 'halted'" in problems_of(model, replace(seen, complaints=[]))[0]
    further = {**HALTED, "machines": [{"name": "two", "step": "failed"}]}
    assert "the halted rollout went on" in problems_of(model, replace(seen, rollouts=[further]))[0]


def test_a_machine_that_was_absent_keeps_its_settings_only_while_a_rollout_is_halted(model):
    model.halt, model.tolerates_halt = Halt(id="r", failed=frozenset({"one"})), True
    seen = replace(SOUND, **running(max_pods=None), rollouts=[HALTED], complaints=["the rollout has halted"])
    assert "one runs with max-pods None" in problems_of(model, seen)[0]
    model.left_with["one"] = Definition(version="v1.34.1")
    assert problems_of(model, seen) == []
    assert "one runs with max-pods None" in problems_of(model, replace(seen, rollouts=[]))[0]


def test_only_advice_that_can_repair_something_is_followed():
    complaints = [
        "halted -> fix the cause, then run: kairos rollout resume settings. To undo it: kairos rollout undo settings",
        "one is not ready yet -> kairos status --watch",
        "machines pending approval: three -> kairos admit NODE, if the machine is yours",
        "no copy -> start one of them. Until then, save a copy with: kairos backup download",
        "two lacks what kairos apply has set. To fix it: kairos upgrade kubernetes v1.34.1+k3s1, and wait",
    ]
    expected = [["rollout", "undo", "settings"], ["upgrade", "kubernetes", "v1.34.1+k3s1"]]
    assert list(advised_commands(complaints)) == expected


@pytest.mark.parametrize(
    ("images", "problem"),
    [
        ({}, "the image tags are missing: shop:1"),
        ({"shop:1": {"digest": "old", "holders": ["one"]}}, "the image shop:1 is old instead of new"),
        ({"shop:1": {"digest": "new", "holders": []}}, "the image shop:1 has the holders []"),
    ],
)
def test_a_lost_or_outdated_image_is_found(model, images, problem):
    model.images["shop:1"] = Image(archive=Path("shop.tar"), digest="new")
    assert problems_of(model, replace(SOUND, images={"shop:1": {"digest": "new", "holders": ["one"]}})) == []
    assert problem in problems_of(model, replace(SOUND, images=images))[0]


def test_a_halted_rollout_needs_repair_although_its_failed_machine_is_off(model):
    seen = replace(
        SOUND,
        machines={**SOUND.machines, "two": MachineView(disk="b", is_on=False)},
        members=[ROW, {**ROW, "name": "two", "alive": False, "state": "offline"}],
        rollout_machines=["one", "two"],
        rollouts=[HALTED],
        complaints=["two is offline", "the rollout 'Apply' has halted: two: Kubernetes is not ready"],
    )
    assert problems_of(model, seen) == ["rollouts_are_at_rest: the rollout 'Apply' has halted"]
    model.tolerates_halt = True
    assert problems_of(model, seen) == []


@pytest.mark.parametrize(
    ("names", "expected"),
    [(["one-a1"], {"one"}), (["one-b2"], {"one-b2"}), (["one", "one-a1"], {"one", "one-a1"})],
)
def test_a_node_with_a_suffix_counts_only_if_it_was_kept_and_is_its_machines_only_one(names, expected):
    nodes = [{"metadata": {"name": name}, "spec": {}, "status": {"conditions": []}} for name in names]
    assert nodes_by_machine(nodes, {"one-a1": "one"}).keys() == expected
