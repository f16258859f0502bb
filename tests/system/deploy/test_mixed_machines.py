"""`kairos deploy` makes the largest machines the masters, and the small ones can still take over."""

import json
import re
import secrets

import pytest
from kairos_deploy.role_file import ROLE_PATH, WORKER_UNTIL_ELECTION

from kairos_core.cluster.masters.roles import order
from kairos_core.crypto.identity import Identity
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from kairos_testing.lab.limits import show_memory
from kairos_testing.ssh_site import TIMEOUT
from tests.system.deploy.test_masters import add

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(2400)]

KAIROS = "/opt/kairos/current/bin/kairos"


async def add_machines(site, megabytes):
    """Add machines of these sizes, by name. An election among all of them would prefer the first ones."""
    seeds = {Identity(seed).peer_id: seed for seed in (secrets.token_bytes(32) for _ in megabytes)}
    machines = []
    for (name, size), peer in zip(megabytes.items(), order(seeds, 1), strict=True):
        machine = await add(site, name)
        await show_memory(machine, size << 20, size << 19)
        machine.path("/var/lib/kairos/identity").write_bytes(seeds[peer])
        machines.append(machine)
    return machines


async def until_masters_are(machine, *names):
    async def look():
        status = json.loads(
            (await machine.run(KAIROS, "status", "--json", check=False, timeout=TIMEOUT)).stdout or "{}"
        )
        online = [each for each in status.get("machines", ()) if each["alive"] and each["kind"] == "node"]
        masters = {each["name"] for each in online if str(each["role"]).startswith("master")}
        if masters != set(names) or any(each["engine"] != "ready" for each in online):
            raise LabError(f"the machines are {online}")

    await eventually(look, 240)


async def test_the_large_machine_is_the_master_and_small_workers_take_over_after_its_loss(site):
    first, second, nuc = await add_machines(site, {"pi-1": 906, "pi-2": 420, "nuc": 7800})
    site.publish_fake_k3s()

    deployed = await site.sh("kairos deploy pi-1 pi-2 nuc --yes")

    assert re.findall(r"Warning: (\S+) may be too small", deployed.stderr) == ["pi-2"]
    await until_masters_are(first, "nuc")
    assert not any(each.path(ROLE_PATH).exists() for each in site.machines)

    [larger] = await add_machines(site, {"larger": 32000})
    assert "restarting" not in (await site.sh("kairos deploy pi-1 pi-2 nuc larger --update")).stdout
    await until_masters_are(larger, "nuc")

    for machine in (first, second):  # as after a deployment that was interrupted
        machine.path(ROLE_PATH).write_text(WORKER_UNTIL_ELECTION)
        await machine.run("systemctl", "restart", "kairos", timeout=TIMEOUT)
    await until_masters_are(first, "nuc")
    await site.sh("kairos backup create")
    await nuc.power_off()
    await until_masters_are(first)
    assert "restored on pi-1" in (await site.sh("kairos restore --to pi-1 --yes")).stdout
    await first.reboot()
    await until_masters_are(first, "pi-1")

    await site.sh("kairos cluster move-master pi-2 --yes")
    await until_masters_are(second, "pi-2")
    await site.sh("kairos cluster grow --masters 3 pi-1 larger --yes")
    await site.sh("kairos deploy pi-2 larger")
    assert not second.path(ROLE_PATH).exists()
    await first.run("systemctl", "restart", "kairos", timeout=TIMEOUT)
    await until_masters_are(first, "pi-1", "pi-2", "larger")


async def test_the_small_machines_elect_if_the_large_one_fails_and_it_joins_later_as_a_worker(site):
    small, _, nuc = await add_machines(site, {"small": 906, "medium": 1854, "nuc": 7800})
    site.publish_fake_k3s()
    broken = nuc.path("/usr/local/bin/sync")  # only the installation calls it
    broken.write_text("#!/bin/sh\necho 'Input/output error' >&2; exit 1\n")
    broken.chmod(0o755)

    failed = await site.sh("kairos deploy small medium nuc --yes", check=False)

    assert "nuc: Input/output error" in failed.stderr
    await until_masters_are(small, "medium")
    broken.unlink()
    await site.sh("kairos deploy small medium nuc --yes")
    await until_masters_are(nuc, "medium")
    assert not any(each.path(ROLE_PATH).exists() for each in site.machines)


async def test_a_small_worker_starts_a_new_cluster_after_the_loss_of_the_master(site):
    pi, nuc = await add_machines(site, {"pi": 906, "nuc": 7800})
    site.publish_fake_k3s()
    await site.sh("kairos deploy pi nuc --masters 1")
    await until_masters_are(pi, "nuc")
    await nuc.power_off()

    await eventually(lambda: site.sh("kairos cluster new-generation --yes"), 120)

    await until_masters_are(pi, "pi")


async def test_the_three_largest_machines_are_the_masters_and_the_spare_can_take_a_masters_role(site):
    small, *_ = await add_machines(site, {"small": 3790, "a": 7800, "b": 7700, "c": 15800})
    site.publish_fake_k3s()

    deployed = await site.sh("kairos deploy small a b c --masters auto")

    assert re.findall(r"^(\w+) +is a spare", deployed.stdout, re.MULTILINE) == ["small"]
    await until_masters_are(small, "a", "b", "c")
    await site.sh("kairos role set small master/ha")
    await until_masters_are(small, "small", "a", "b", "c")
