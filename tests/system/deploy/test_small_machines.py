"""Three machines with the limits of a small Raspberry Pi are deployed, changed, upgraded and restored."""

import asyncio
import json
import shutil
import time

import pytest
from kairos_deploy.shipping.repacking import repack

from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab.limits import limit_cpu, limit_disk, limit_memory, show_memory
from kairos_testing.ssh_site import ARCH, K3S
from kairos_testing.webhook import Webhook
from tests.system.deploy.test_upgrade_and_return import builds

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(5400)]

NEWER_K3S = "v1.34.100+k3s1"
LABEL = "--node-label=applied=yes"
SERVER = "/var/lib/rancher/k3s/server/tls"
COMMAND_TIMEOUT = 1800.0

CORES = 0.15
MEMORY = 900 << 20
DISK_SPEED = 20_000_000


async def add_small_machine(site, name):
    machine = await site.lab.add(name)
    await limit_disk(machine, DISK_SPEED)
    await site.adopt(machine)
    await limit_memory(machine, MEMORY)
    await show_memory(machine, MEMORY, MEMORY * 3 // 4)
    await limit_cpu(machine, CORES)


async def kairos(site, arguments):
    """Run a command that must succeed, and print its output and duration."""
    for machine in site.machines:  # with cgroup v1, a new service has no limit
        await limit_disk(machine, DISK_SPEED)
    began = time.monotonic()
    command = site.command(f"kairos {arguments} 2>&1")
    done = await site.laptop.run(*command, env=site.env, check=False, timeout=COMMAND_TIMEOUT)
    print(f"$ kairos {arguments}  # {time.monotonic() - began:.0f} s\n{done.stdout}", flush=True)
    assert done.code == 0, done.stdout
    return done.stdout


async def kubectl(machine, arguments):
    return (await machine.run("/usr/local/bin/k3s", "kubectl", *arguments.split(), timeout=300)).stdout


def starts(machine):
    """Return the version and the arguments of each start of k3s."""
    return [line.split()[1:] for line in machine.path("/var/log/starts").read_text().splitlines()]


def publish(site, version):
    site.publish_fake_k3s(version, first=f'case $1 in server | agent) echo "$$ {version} $*" >>/var/log/starts; esac')


async def publish_next_build(site):
    """Give the laptop another build of the same Kairos, and return the build's name and its archive there."""
    archive = await asyncio.to_thread(repack, site.archive, {"NEXT": b""}, set(), ARCH)
    await asyncio.to_thread(shutil.copytree, archive.parent, site.file("next"))
    await site.laptop.run("chown", "-R", "admin", f"{site.home}/next")
    build = await site.sh(f"tar -xzOf next/{archive.name} kairos/BUILD")
    return build.stdout.strip(), f"next/{archive.name}"


async def test_small_machines_pass_every_change_without_a_rollback_or_an_alarm(site):
    for number in (1, 2, 3):
        await add_small_machine(site, f"pi-{number}")
    webhook = await Webhook.start(await site.lab.add("phone"))
    publish(site, K3S)
    build, archive = await publish_next_build(site)

    await kairos(site, "deploy pi-1 pi-2 pi-3 --yes")
    [master] = [each for each in site.machines if each.path(SERVER).exists()]
    await kairos(site, f"notify add {webhook.url}/alarms --name phone --format json")

    site.file("change.yaml").write_text(json.dumps({block: {"args": [LABEL]} for block in ("k3s", "k3s-agent")}))
    await kairos(site, "apply change.yaml --yes")

    await kairos(site, f"upgrade agent {archive} --yes")
    assert builds(site) == {build}

    publish(site, NEWER_K3S)
    await kairos(site, f"upgrade kubernetes {NEWER_K3S} --from mirror/{NEWER_K3S} --yes")
    for machine in site.machines:  # a rollback, or a second attempt, would be one more start
        history = [(version, LABEL in arguments) for version, *arguments in starts(machine)]
        assert history == [(K3S, False), (K3S, True), (NEWER_K3S, True)], machine

    await kubectl(master, "create namespace backed-up")
    backup = json.loads((await site.sh("kairos backup create --json")).stdout)["id"]
    await kubectl(master, "create namespace later")
    assert f"The cluster is restored on {master.name}" in await kairos(site, f"restore {backup} --yes")
    namespaces = await kubectl(master, "get namespaces")
    assert ("backed-up" in namespaces, "later" in namespaces) == (True, False)

    await eventually(lambda: site.sh("kairos status | grep 'all 3 machines are ready'"), 300)
    for machine in site.machines:  # a problem that is still open would become an alarm later
        await kairos(site, f"doctor {machine.name}")
    assert builds(site) == {build}
    assert [each["event"] for each in webhook.messages()] == ["test"], webhook.messages()
