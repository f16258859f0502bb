"""Today's Kairos continues what 0.7.0 has left on the laptop and the machines. With systemd and the fake k3s."""

import json

import pytest

from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.ssh_site import K3S, TIMEOUT
from tests.system.deploy.own_k3s import (
    files_after_hand_back,
    files_of,
    ready_nodes,
    server_and_agent,
    sh,
    starts_of,
    until_ready,
)
from tests.system.deploy.test_adoption import has_kairos
from tests.system.deploy.test_upgrade_and_return import (
    builds,
    copy_to_laptop,
    install_on_laptop,
    upgrade_to_minimum_version,
)

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(2400)]

NEWER_K3S = "v1.34.100+k3s1"


async def back_up(site):
    created = await eventually(lambda: site.sh("kairos backup create --json"), TIMEOUT)
    return json.loads(created.stdout)["id"]


async def test_a_cluster_that_0_7_0_has_adopted_lives_on_and_is_handed_back(site, archive_of_0_7_0, archive_of_0_8_0):
    machines = server, _ = await server_and_agent(site)
    nodes = await ready_nodes(server)
    files = [await files_of(each) for each in machines]
    await install_on_laptop(site, archive_of_0_7_0)
    await site.sh("kairos deploy --adopt server agent --yes")
    assert builds(site) == {archive_of_0_7_0.parent.name}
    backup = await back_up(site)

    await install_on_laptop(site, site.archive)
    archive = await copy_to_laptop(site, site.archive)
    for command in (f"upgrade agent {archive} --yes", "deploy --update server --yes"):
        refused = await site.sh(f"kairos {command}", check=False)
        assert (refused.code, "needs Kairos 0.8.0 or later" in refused.stderr) == (1, True), refused.stderr
    assert builds(site) == {archive_of_0_7_0.parent.name}

    await install_on_laptop(site, archive_of_0_8_0)
    await upgrade_to_minimum_version(site, archive_of_0_8_0)
    await install_on_laptop(site, site.archive)
    await site.sh(f"kairos upgrade agent {archive} --yes")
    assert builds(site) == {site.archive.parent.name}
    await back_up(site)
    assert [starts_of(each) for each in machines] == [2, 2]
    await sh(server, "k3s kubectl create namespace later")
    await site.sh(f"kairos restore {backup} --yes")
    assert "later" not in (await sh(server, "k3s kubectl get namespaces")).stdout
    for each in machines:
        await each.reboot()
    await eventually(lambda: site.sh("kairos status | grep 'all 2 machines are ready'"), TIMEOUT)
    await until_ready(server, 2)
    assert await ready_nodes(server) == nodes

    await site.sh("kairos deploy --hand-back server agent --yes")
    assert [await files_after_hand_back(each) for each in machines] == files
    assert not any([await has_kairos(each) for each in machines])
    for each in machines:
        await each.reboot()
    await until_ready(server, 2)
    assert await ready_nodes(server) == nodes


async def test_a_directory_of_0_7_0_deploys_a_cluster_and_upgrades_it(site, archive_of_0_7_0, archive_of_0_8_0):
    node = await site.add("node")
    site.publish_fake_k3s()
    await install_on_laptop(site, archive_of_0_7_0)
    await site.sh(f"kairos fetch first --release {archive_of_0_7_0.parent.name} && cp -r first second")
    site.publish_fake_k3s(NEWER_K3S)
    await site.sh(f"kairos fetch second --release {archive_of_0_7_0.parent.name}")
    await site.laptop.run("rm", "-r", f"{site.home}/mirror")

    await install_on_laptop(site, site.archive)
    refused = await site.sh("kairos deploy --from first node", check=False)
    assert (refused.code, "older than Kairos 0.8.0" in refused.stdout + refused.stderr) == (1, True)
    await copy_to_laptop(site, archive_of_0_8_0)
    await site.sh(f"kairos deploy --from first node --release {archive_of_0_8_0.parent.name}")
    assert builds(site) == {archive_of_0_8_0.parent.name}
    assert K3S in (await sh(node, "k3s --version")).stdout

    await site.sh("kairos upgrade kubernetes --from second --yes")
    assert NEWER_K3S in (await sh(node, "k3s --version")).stdout
    await sh(node, f"grep -rqF 'images of {NEWER_K3S}' /var/lib/rancher/k3s/agent/images")

    await site.sh(f"kairos fetch second --release {site.archive.parent.name}")
    await site.sh("kairos upgrade agent --from second --yes")
    assert builds(site) == {site.archive.parent.name}
