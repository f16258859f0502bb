"""`kairos deploy` chooses the masters and spares of a cluster, over real sshd."""

from __future__ import annotations

import json
import re

import pytest
import yaml
from kairos_deploy.facts import CONFIG

from kairos_testing.lab import Machine
from tests.system.deploy.test_deploy import snapshot
from tests.system.deploy.test_raspberry_pi import on_a_terminal

pytestmark = [pytest.mark.system, pytest.mark.timeout(1500)]

# The machine's /proc/uptime is a file, which only a flushed write advances. So the host's disk does not matter.
_DD = """\
#!/bin/sh
read -r seconds _ </run/uptime
case $* in *fsync) echo "$((${{seconds%.*}} + {seconds})).00 0.00" >/run/uptime ;; esac
exec /bin/dd "$@"
"""


async def add(site, name: str, *, flush_seconds: int = 0) -> Machine:
    """Add a machine with 4 GB of memory, and a disk of this speed."""
    machine = await site.add(name)
    machine.path("/usr/local/bin/dd").write_text(_DD.format(seconds=flush_seconds))
    machine.path("/run/uptime").write_text("100.00 0.00\n")
    machine.path("/run/meminfo").write_text("MemTotal:        3884000 kB\nMemAvailable:    3000000 kB\n")
    await machine.run("sh", "-ec", "for file in uptime meminfo; do mount --bind /run/$file /proc/$file; done")
    return machine


async def masters(site) -> set[str]:
    rows = json.loads((await site.sh("kairos role list --json")).stdout)
    return {each["name"] for each in rows if each["role"].startswith("master")}


@pytest.mark.thorough
async def test_enter_gives_three_masters_and_a_spare_and_a_slow_machine_stays_a_worker(site):
    machines = [await add(site, name) for name in "abcd"]
    machines.append(await add(site, "slow", flush_seconds=1))
    site.publish_fake_k3s()

    result = await on_a_terminal(site, "slow a b c d", "Use three masters", "")

    assert result.code == 0, result.stdout
    plan = result.stdout.partition("Use three masters")[0]
    assert "Masters: 3 of a, b, c, d." in plan
    assert "Spares: 1 more" in plan
    assert "slow: its disk takes 1000.0 ms" in plan
    [spare] = re.findall(r"^(\w+) +is a spare", result.stdout, re.MULTILINE)
    assert await masters(site) == set("abcd") - {spare}
    assert [each.name for each in machines if each.path("/etc/kairos/kairos_role.yaml").exists()] == ["slow"]
    assert "no-spare" not in (await site.sh("kairos doctor --json", check=False)).stdout

    before = [await snapshot(each) for each in machines]
    again = await on_a_terminal(site, "slow a b c d --masters auto")
    assert (again.code, re.findall("Masters|spare|grow", again.stdout)) == (0, []), again.stdout
    assert [await snapshot(each) for each in machines] == before


@pytest.mark.thorough
async def test_a_third_machine_brings_the_offer_of_three_masters(site):
    for name in "abc":
        await add(site, name)
    site.publish_fake_k3s()
    first = await site.sh("kairos deploy --masters auto a b")
    assert "two masters stop if either one fails" in first.stdout

    [master] = await masters(site)

    added = await site.sh("kairos deploy c")

    assert await masters(site) == {master}
    assert "cluster grow" not in (await site.sh("kairos deploy a b c")).stdout
    offer = re.search(r"would survive the loss of one: (.*)", added.stdout)
    assert offer, added.stdout
    await site.sh(f"{offer[1]} --yes")
    assert await masters(site) == set("abc")


@pytest.mark.thorough
async def test_only_masters_keep_the_password_of_the_database_and_a_promoted_worker_inherits_it(site):
    machines = {name: await add(site, name) for name in "abc"}
    site.publish_fake_k3s()
    await site.sh("kairos init --nodes 2 --yes")
    file = site.file(".config/kairos/kairos.yaml")
    config = yaml.safe_load(file.read_text())
    config["p2p"]["auto"] = {"ha": {"external_db": f"sqlite://{site.lab.directory}/objects.db?password=hush-hush"}}
    file.write_text(f"#cloud-config\n{yaml.safe_dump(config)}")

    await site.sh("kairos deploy a b")
    assert "differs" not in (await site.sh("kairos deploy a b c")).stdout

    knowing = {name for name, each in machines.items() if "hush-hush" in each.path(CONFIG).read_text()}
    assert len(knowing) == 1
    assert knowing == await masters(site)
    await site.sh("kairos cluster move-master c --yes")
    assert await masters(site) == {"c"}
