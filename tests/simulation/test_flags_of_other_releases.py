"""Flags that a later k3s adds or removes. Real agents and the fake k3s, in virtual time."""

from dataclasses import replace

import pytest

from kairos_testing.k3s.flags import FLAGS, Flag
from kairos_testing.lifecycle.fake_k3s import FakeK3s
from tests.simulation.test_effects_of_changes import DATA, Cluster, starts_of
from tests.virtual_runs import run

pytestmark = [pytest.mark.simulation, pytest.mark.timeout(900)]

DROP_IN = "/etc/rancher/k3s/config.yaml.d/own.yaml"
NEXT = "v1.39.0+k3s1"


def arguments_of(node):
    return node.machine.path("/var/lib/kairos/engine_k3s/server-arguments.json").read_text()


async def upgrade_with_a_removed_flag(lab, flag):
    for flags in (FLAGS["server"], FLAGS["agent"]):  # no table of Kairos knows of this removal
        flags["nonroot-devices"] = replace(flags["nonroot-devices"], end=(1, 39, 0))
    cluster = await Cluster.form(lab, 1, 1, version="v1.38.0+k3s1")
    worker = cluster.nodes[1]
    worker.machine.path(DROP_IN).parent.mkdir(parents=True, exist_ok=True)
    worker.machine.path(DROP_IN).write_text(f"{flag}: true\n")
    FakeK3s().release(NEXT, cluster.laptop.path("/var/lib/next"))
    upgrade = ("upgrade", "kubernetes", NEXT, "--from", "/var/lib/next", "--yes")
    before = list(map(starts_of, cluster.nodes))

    said = " ".join((await cluster.kairos(*upgrade, code=1)).split())

    assert f"--{flag} in {DROP_IN}" in said, said
    assert list(map(starts_of, cluster.nodes)) == before
    worker.machine.path(DROP_IN).unlink()
    await cluster.kairos(*upgrade)
    assert [FakeK3s().running(each.machine).version for each in cluster.nodes] == [NEXT, NEXT]


@pytest.mark.parametrize("flag", ["docker", "nonroot-devices"])
def test_a_removed_flag_on_one_worker_stops_an_upgrade_before_any_machine_changes(flag):
    run(upgrade_with_a_removed_flag, flag, seed=1)


async def apply_new_flags_and_grow(lab):
    FLAGS["server"]["later"] = Flag("later", "", "switch", "")
    cluster = await Cluster.form(lab, 1, 2, version="v1.38.0+k3s1")
    first, *workers = cluster.nodes
    before = list(map(starts_of, workers))
    flags = ["--later", "--etcd-snapshot-restrictions=all"]

    said = await cluster.apply({"args": flags}, "--node", first.name)

    assert "take a backup" in said
    assert list(map(starts_of, workers)) == [count + 1 for count in before]
    await cluster.kairos("cluster", "grow", "--masters", "3", "--yes")
    assert all(flag in arguments_of(node) for flag in flags for node in workers)
    await cluster.kairos("backup", "create")
    assert not any(node.machine.path(f"{DATA}/server/db/snapshots").exists() for node in cluster.nodes)


def test_new_flags_of_a_master_reach_the_workers_and_later_masters_and_stop_no_backup():
    run(apply_new_flags_and_grow, seed=1)
