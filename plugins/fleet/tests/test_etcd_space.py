"""An etcd near or at its quota is reported, and `kairos cluster defragment` repairs it."""

import re
from importlib.resources import files

import pytest
from kairos_fleet.cli.defragment import repair
from kairos_fleet.etcd.space import Space
from kairos_fleet.remote.request import Query
from kairos_fleet.rollout.planning import Machine

from kairos_core import Identity
from kairos_sdk.datastore import grpc
from kairos_sdk.errors import OperationError


def space(percent, *, has_alarm=False):
    return Space(size=percent * 1_000_000, quota=100_000_000, has_alarm=has_alarm)


def test_the_alert_rules_use_the_metrics_that_a_master_exports():
    rules = files("kairos_app.builtin.monitoring").joinpath("alerts.yml").read_text()
    assert set(re.findall(r"kairos_(etcd_\w+)", rules)) == {each.name for each in space(50).metrics()}


def test_integers_survive_the_encoding():
    assert grpc.encode(300, 1) == b"\x08\xac\x02\x10\x01"
    assert grpc.integers(b"\x22\x01x" + grpc.encode(0, 2**64 - 1)) == {1: 0, 2: 2**64 - 1}


async def test_every_machine_warns_about_a_masters_etcd_but_not_about_a_workers_claim(network):
    boss, worker = await network.with_master("worker")
    worker.publish("fleet-etcd", {"size": 1, "quota": 1, "has_alarm": True})
    boss.fleet.etcd.report(space(79))
    assert not boss.fleet.etcd.examine()
    assert boss.peer not in boss.published("fleet-etcd")
    boss.fleet.etcd.report(space(80))
    assert "etcd on boss uses 80.0 MB of its quota" in worker.fleet.etcd.examine()[0].message
    boss.fleet.etcd.report(space(99, has_alarm=True))
    assert "NOSPACE" in worker.fleet.etcd.examine()[0].message
    assert {each.name: each.value for each in boss.jobs["fleet"].metrics()}["etcd_full"] == 1


async def test_a_repair_needs_a_signature_only_if_there_is_an_operator_key(network):
    boss, worker = await network.with_master("worker")
    answers, message = boss.fleet.remote.answers, {"query": Query(subject="etcd-shrink").encode()}
    with pytest.raises(OperationError, match="not signed"):
        answers.authorize(worker.peer, "challenge", message)
    boss.operator = None
    assert answers.authorize(worker.peer, "challenge", message).subject == "etcd-shrink"
    with pytest.raises(OperationError, match="not signed"):
        answers.authorize(worker.peer, "challenge", {"query": Query(subject="agent").encode()})


def test_the_alarm_ends_only_after_all_online_members_have_room():
    peer, steps, sizes = Identity(bytes(32)).peer_id, [], {"a": 10, "b": 99}
    masters = [Machine(peer=peer, name=name, is_alive=name in sizes) for name in "abc"]

    def step(master, subject):
        steps.append(f"{subject} {master.name}")
        return space(100), space(sizes[master.name])

    with pytest.raises(OperationError, match="objects fill etcd on b"):
        repair(masters, step)
    sizes["b"] = 10
    repair(masters, step)
    assert steps == ["etcd-shrink a", "etcd-shrink b"] * 2 + ["etcd-disarm a", "etcd-disarm b"]
