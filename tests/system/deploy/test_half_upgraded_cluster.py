"""A cluster of the last release is upgraded machine by machine, and laptops of both versions manage it meanwhile."""

import asyncio
import json

import pytest

from kairos_testing.kubernetes import K3sRelease
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.kubernetes.selection import selected_distribution
from kairos_testing.ssh_site import TIMEOUT, UID
from tests.system.deploy.own_k3s import ready_nodes, sh, until_ready
from tests.system.deploy.test_tutorial import master_of
from tests.system.deploy.test_upgrade_and_return import builds, copy_to_laptop, install_on_laptop, kubernetes_starts

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(3000)]

REAL = pytest.param(True, id="real", marks=[pytest.mark.kubernetes, pytest.mark.acceptance])


async def deploy(site, *, is_real):
    """Deploy four machines. Return the master, and then the workers."""
    release = await asyncio.to_thread(selected_distribution) if is_real else None
    if is_real and not isinstance(release, K3sRelease):
        pytest.skip("not run: it needs a release of k3s")
    for number in (1, 2, 3, 4):
        await site.add(f"node-{number}")
    if is_real:
        await site.install_kubernetes(release)
    else:
        site.publish_fake_k3s()
    await site.sh("kairos deploy node-1 node-2 node-3 node-4 --masters 1")
    master = await master_of(site)
    return master, *(each for each in site.machines if each is not master)


async def until_healthy(site):
    expected = f"all {len(site.machines)} machines are ready"
    await eventually(lambda: site.sh(f"kairos status | tee /dev/stderr | grep '{expected}'"), TIMEOUT)


async def switch_laptop(site, archive):
    """Give the laptop this version's command and bridge. Without its record, a bridge counts as outdated."""
    await install_on_laptop(site, archive)
    await site.sh("find $XDG_RUNTIME_DIR -name bridge.json -delete")
    await until_healthy(site)
    [bridge] = (await site.laptop.run("pgrep", "-au", str(UID), "-f", "bridge --on-demand")).stdout.splitlines()
    assert archive.parent.name in bridge


async def upgrade_by_hand(site, machine):
    machine.path("/var/lib/kairos.tar.gz").write_bytes(site.archive.read_bytes())
    await sh(machine, "cd /var/lib && mkdir new && tar xzf kairos.tar.gz -C new && new/kairos/bin/kairos self activate")
    await until_healthy(site)


async def manage(site, master, quota, leaving):
    """Take a backup, apply a setting and remove a worker, and check the result of each."""
    assert len(builds(site)) == 2
    backup = json.loads((await eventually(lambda: site.sh("kairos backup create --json"), TIMEOUT)).stdout)["id"]
    await site.sh(f"kairos backup download {backup} --output {backup}.backup && test -s {backup}.backup")

    starts = dict(zip(site.machines, await kubernetes_starts(site), strict=True))
    await site.sh(f"echo 'p2p: {{images: {{quota_mb: {quota}}}}}' > change.yaml && kairos apply change.yaml --yes")
    for machine in site.machines:
        assert str(quota) in (await sh(machine, "cat /var/lib/kairos/kairos-apply.yaml")).stdout
    assert await kubernetes_starts(site) == list(starts.values())

    await site.sh(f"kairos node remove {leaving.name} --yes")
    site.machines.remove(leaving)
    await until_healthy(site)
    await until_ready(master, len(site.machines))
    assert leaving.name not in (await sh(master, "k3s kubectl get nodes")).stdout


@pytest.mark.parametrize("is_real", [pytest.param(False, id="fake"), REAL])
async def test_both_laptops_back_up_apply_and_remove_halfway_and_kubernetes_never_restarts(
    site, released_archive, is_real
):
    await install_on_laptop(site, released_archive)
    master, last, first, never = await deploy(site, is_real=is_real)
    assert builds(site) == {released_archive.parent.name}
    starts = dict(zip(site.machines, await kubernetes_starts(site), strict=True))

    await upgrade_by_hand(site, first)
    await switch_laptop(site, site.archive)
    await manage(site, master, 4321, leaving=never)

    await upgrade_by_hand(site, master)
    await switch_laptop(site, released_archive)
    await manage(site, master, 5432, leaving=first)

    await site.sh(f"kairos upgrade agent {await copy_to_laptop(site, site.archive)} --yes")
    assert builds(site) == {site.archive.parent.name}
    await switch_laptop(site, site.archive)
    assert await ready_nodes(master) == sorted((master.name, last.name))
    assert await kubernetes_starts(site) == [starts[each] for each in site.machines]

    later_settings = last.path("/etc/kairos/later.yaml")
    later_settings.write_text("p2p: {of_a_later_release: true}")
    refused = await site.sh("kairos rollout undo agent --yes", check=False)
    assert (refused.code, "refuses the machine's settings" in refused.stderr) == (1, True), refused.stderr
    assert builds(site) == {site.archive.parent.name}
    later_settings.unlink()
    await site.sh("kairos rollout resume agent")
    assert last.path("/opt/kairos/current").readlink().name == released_archive.parent.name
    await until_healthy(site)
    assert await kubernetes_starts(site) == [starts[each] for each in site.machines]
