"""A copy of a disk with Kubernetes stays out of the cluster, and keeps its data until its owner decides."""

import asyncio
import shutil

import pytest

from kairos_testing.agents import Agent, Network, install_engine, launch, until
from tests.virtual_runs import run

pytestmark = pytest.mark.simulation

NO_VPN = {"create": False}
DATA = "/var/lib/rancher/k3s/server/db/marker"


def are_ready(seen):
    return all(each["me"]["engine"] == "ready" for each in seen)


def copies_in(status):
    return [each["message"] for each in status["findings"] if each["code"] == "cloned-machine"]


def runs_k3s(machine):
    return any("kairos_testing.k3s" in each.read_text() for each in machine.path("/proc").glob("[0-9]*/cmdline"))


async def copy_the_master(lab):
    install_engine(lab)
    network = Network.new(2)
    [master] = await launch([await lab.add("master")], network, vpn=NO_VPN, role="master")
    [worker] = await launch([await lab.add("worker")], network, vpn=NO_VPN, role="worker")
    await until([master, worker], are_ready, 120, "a cluster")
    master.machine.path(DATA).parent.mkdir(parents=True, exist_ok=True)
    master.machine.path(DATA).write_text("data")
    copy = Agent(await lab.add("copy"))
    for name in ("/etc/kairos", "/etc/rancher", "/var/lib/kairos", "/var/lib/rancher"):
        sockets = shutil.ignore_patterns("*.sock")
        shutil.copytree(master.machine.path(name), copy.machine.path(name), dirs_exist_ok=True, ignore=sockets)
    await copy.start()
    await until([worker], lambda seen: copies_in(seen[0]), 60, "a word about the copy")
    for _ in range(20):
        await asyncio.sleep(5)
        status = await worker.status()
        assert "stays out of the cluster" in copies_in(status)[0]
        assert all(each["alive"] and each["engine"] == "ready" for each in status["machines"])
        assert (runs_k3s(master.machine), runs_k3s(copy.machine)) == (True, False)
    assert "is a copy" in (await copy.machine.run("kairos", "status", check=False)).stderr
    assert copy.machine.path(DATA).read_text() == "data"
    return master, worker, copy


async def erase_the_copy(lab):
    master, worker, copy = await copy_the_master(lab)
    await copy.machine.run("kairos", "join")  # the original still runs
    await asyncio.sleep(60)
    assert not runs_k3s(copy.machine)
    await copy.stop()
    await copy.machine.run("kairos", "uninstall", "--purge", "--yes", timeout=120)
    await copy.start()

    def is_repaired(seen):
        return len({each["me"]["peer"] for each in seen}) == 3 and not any(map(copies_in, seen))

    await until([master, worker, copy], is_repaired, 120, "three machines")


def test_the_status_names_a_copy_until_it_is_erased():
    run(erase_the_copy)


async def use_the_copy(lab):
    master, worker, copy = await copy_the_master(lab)
    peer = (await master.status())["me"]["peer"]
    await master.machine.power_off()
    await copy.machine.power_off()
    await copy.machine.power_on()
    await copy.start()
    await asyncio.sleep(120)
    assert not runs_k3s(copy.machine)
    assert (await worker.status())["verdict"]["code"] == "machines-offline", "the copy does not hide the loss"

    await copy.machine.run("kairos", "join")
    [status] = await until([copy], are_ready, 120, "the copy serves")
    assert (status["me"]["peer"], status["me"]["role"]) == (peer, "master")
    assert copy.machine.path(DATA).read_text() == "data"


def test_a_copy_replaces_a_lost_original_only_when_its_owner_says_so():
    run(use_the_copy)
