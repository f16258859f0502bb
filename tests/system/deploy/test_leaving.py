"""An owner follows "Leave Kairos, and keep the cluster", from a laptop without root."""

import asyncio
import json
import re
import shlex
import shutil
from functools import partial

import pytest

from kairos_testing.databases import postgresql_image
from kairos_testing.kubernetes import K3sRelease
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from kairos_testing.ssh_site import ROOT, TIMEOUT
from tests.system.deploy.own_k3s import sh
from tests.system.deploy.test_helm_postgresql import CHART, fill_table, prepare, sql
from tests.system.deploy.test_tutorial import diagnosis_on_failure
from tests.system.deploy.total_loss import type_in
from tests.system.engines import distribution_with_addons

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(3000)]

PAGE = (ROOT / "docs/how-to/leave-kairos.md").read_text()
IMAGE = "images.invalid/postgres:1"
KUBECTL = "k3s kubectl --request-timeout=30s"

TRACES = r"""
find /etc /opt /usr/local/bin /usr/local/share /var/lib /var/log \
    -path '*/containerd' -prune -o -ipath '*kairos*' ! -type d -print
for each in /proc/[0-9]*; do tr '\0' ' ' <$each/cmdline; echo; done 2>/dev/null | grep '/opt/kairo[s]'
{ nft list tables; ip -brief link; ip rule; cat /etc/hosts; } | grep -i kairos
true
"""
OWNERS_FILES = {
    "/etc/rancher/k3s/config.yaml.d/zz-from-kairos.yaml",  # the settings of the plain k3s
    "/etc/kairos/lab.yaml",  # the test has written this file and the next ones
    "/etc/kairos/restic.yaml",
    "/var/lib/rancher/k3s/agent/images/0-kairos-testing.tar",
}


async def add_machines(site):
    for number in (1, 2, 3):
        await site.add(f"pi-{number}")


async def leave(site, *, masters):
    """Edit the file, and type the commands, as the page shows them."""
    file = site.file(".config/kairos/kairos.yaml")
    line = re.search(r"  vpn:\n(.*\n)", PAGE)[1]
    file.write_text(file.read_text().replace("  vpn:\n", f"  vpn:\n{line}"))
    update, hand_back = re.findall(r"```sh\n(.*)\n```", PAGE)
    await type_in(site, update, *(("Change the addresses?", "y") if masters > 1 else ()))
    await type_in(site, hand_back, "Hand this cluster back?", "y")


async def traces_of_kairos(machine):
    return set((await sh(machine, TRACES)).stdout.splitlines()) - OWNERS_FILES


async def reboot(site):
    await asyncio.gather(*(each.power_off() for each in site.machines))
    await asyncio.gather(*(each.power_on() for each in site.machines))


async def require_plain_nodes(site, *, masters):
    """Return a server, if all nodes are ready at their LAN addresses."""
    servers = [each for each in site.machines if each.path("/etc/systemd/system/k3s.service").exists()]
    assert len(servers) == masters
    nodes = json.loads((await sh(servers[0], "k3s kubectl get nodes -o json")).stdout)["items"]
    found = {
        each["metadata"]["name"]: each["status"]["addresses"][0]["address"]
        for each in nodes
        if {"type": "Ready", "status": "True"}.items() <= each["status"]["conditions"][-1].items()
    }
    if found != {each.name: each.ipv4 for each in site.machines}:
        raise LabError(f"the ready nodes are {found}")
    return servers[0]


@pytest.mark.parametrize("masters", [1, 3])
async def test_the_page_leaves_a_k3s_that_starts_without_kairos(site, masters):
    await add_machines(site)
    site.publish_fake_k3s()
    await site.sh(f"kairos deploy --masters {masters} pi@10.0.0.11 pi@10.0.0.12 pi@10.0.0.13")

    await leave(site, masters=masters)

    assert [await traces_of_kairos(each) for each in site.machines] == [set()] * 3
    await reboot(site)
    await eventually(partial(require_plain_nodes, site, masters=masters), TIMEOUT)


async def test_three_masters_can_leave_a_vpn_that_stays_but_only_together(site):
    await add_machines(site)
    site.publish_fake_k3s()
    await site.sh("kairos deploy --masters 3 pi-1 pi-2 pi-3")
    file = site.file(".config/kairos/kairos.yaml")
    file.write_text(file.read_text().replace("  vpn:\n", "  vpn:\n    use: false\n"))

    refused = await site.sh("kairos deploy --update --yes pi-1 pi-2", check=False)
    assert (refused.code, "Make sure that pi-3 is ready" in refused.stderr) == (1, True), refused.stderr

    await site.sh("kairos deploy --update --yes --timeout 3m pi-1 pi-2 pi-3")
    await site.sh("kairos deploy --hand-back --yes pi-1 pi-2 pi-3")
    await eventually(partial(require_plain_nodes, site, masters=3), TIMEOUT)


async def test_an_interrupted_change_of_the_addresses_continues_with_the_data_of_the_last_master(site):
    await add_machines(site)
    site.publish_fake_k3s()
    await site.sh("kairos deploy --masters 3 pi-1 pi-2 pi-3")
    await site.add("pi-4")
    await site.sh("kairos deploy pi-4")
    file = site.file(".config/kairos/kairos.yaml")
    file.write_text(file.read_text().replace("  vpn:\n", "  vpn:\n    use: false\n"))
    update = "kairos deploy --update --yes --timeout 3m pi-1 pi-2 pi-3 pi-4"

    obstacles = [each.path("/etc/kairos/kairos.yaml.new") for each in site.machines[1:]]
    for each in obstacles:
        each.symlink_to("/missing/file")
    for each in obstacles:  # one, two and three masters have the new file
        failed = await site.sh(update, check=False)
        assert (failed.code, "Run the command again to continue" in failed.stderr) == (1, True), failed.stderr
        each.unlink()

    assert "with the data that is now on pi-3" in (await site.sh(update)).stdout
    assert "all 4 machines are ready" in (await site.sh("kairos status")).stdout


async def install_postgresql(site):
    shutil.copytree(CHART, site.file("chart"))
    await site.sh(f"helm install orders ./chart --set image={IMAGE} --wait --timeout {TIMEOUT:.0f}s")
    await sql(site, "CREATE TABLE IF NOT EXISTS orders (id int PRIMARY KEY, item text NOT NULL)")


async def reach_database(server, node):
    """Let a new pod on a node connect to the database, through the cluster's DNS and the pod network."""
    name = f"client-{node.name}"
    place = shlex.quote(f'{{"spec": {{"nodeName": "{node.name}"}}}}')
    probe = "pg_isready --host=orders --username=postgres"
    await sh(server, f"{KUBECTL} delete pod {name} --ignore-not-found")
    await sh(server, f"{KUBECTL} run {name} --image={IMAGE} --restart=Never --overrides={place} --command -- {probe}")
    await sh(server, f"{KUBECTL} wait pod/{name} --for=jsonpath={{.status.phase}}=Succeeded --timeout=15s")


async def read_rows(server):
    psql = "psql --host=127.0.0.1 --no-align --tuples-only --command='SELECT id, item FROM orders ORDER BY id'"
    return (await sh(server, f"{KUBECTL} exec orders-0 -- {psql}")).stdout.splitlines()


@pytest.mark.kubernetes
@pytest.mark.acceptance
@pytest.mark.parametrize("masters", [1, 3])
async def test_a_database_keeps_its_rows_on_the_plain_k3s(site, masters):
    distribution = await distribution_with_addons()
    if not isinstance(distribution, K3sRelease):
        pytest.skip("not run: only k3s can be handed back")
    await add_machines(site)
    await prepare(distribution, site)
    image = await asyncio.to_thread(postgresql_image, IMAGE)
    for machine in site.machines:
        await distribution.add_images(machine, "postgres", image)

    async with diagnosis_on_failure(site):
        await site.sh(f"kairos deploy --masters {masters} pi@10.0.0.11 pi@10.0.0.12 pi@10.0.0.13")
        await install_postgresql(site)
        rows = await fill_table(site, 1000)
        await leave(site, masters=masters)

    traces = [await traces_of_kairos(each) for each in site.machines]
    for is_rebooted in (False, True):
        if is_rebooted:
            await reboot(site)
        server = await eventually(partial(require_plain_nodes, site, masters=masters), TIMEOUT)
        assert await eventually(partial(read_rows, server), TIMEOUT) == rows
        for machine in site.machines:
            await eventually(partial(reach_database, server, machine), TIMEOUT)
    assert traces == [set()] * 3
