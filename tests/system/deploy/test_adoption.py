"""`kairos deploy --adopt` and `--hand-back` over SSH, with systemd and the fake k3s."""

import pytest

from tests.system.deploy.own_k3s import TOKEN, files_of, ready_nodes, server_and_agent, sh, starts_of, until_ready

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]


async def has_kairos(machine):
    found = await sh(
        machine, "ls -d /opt/kairos /var/lib/kairos/* /etc/kairos/*.yaml /usr/local/bin/kairos", check=False
    )
    return bool(found.stdout)


async def test_a_cluster_is_adopted_with_one_restart_and_handed_back_with_its_own_files(site):
    machines = server, agent = await server_and_agent(site)
    nodes = await ready_nodes(server)
    files = [await files_of(each) for each in machines]

    refused = await site.sh("kairos deploy server agent", check=False)
    assert "add --adopt" in refused.stderr
    assert "with all its local volumes" in refused.stderr

    adopted = await site.sh("kairos deploy --adopt agent server --yes")
    print(adopted.stdout)
    assert TOKEN not in adopted.stdout + adopted.stderr
    assert await ready_nodes(server) == nodes
    assert [starts_of(each) for each in machines] == [2, 2]
    backup = await sh(server, "cd /var/lib/rancher/k3s/before-kairos-* && sha256sum -c sha256sums && cat token")
    assert "sqlite.db: OK" in backup.stdout
    assert TOKEN in backup.stdout

    partial = await site.sh("kairos deploy --hand-back server --yes", check=False)
    assert f"the cluster also has {nodes[0]}" in partial.stderr

    print((await site.sh("kairos deploy --hand-back server agent --yes")).stdout)
    assert [await files_of(each) for each in machines] == files
    assert [starts_of(each) for each in machines] == [2, 3]  # the agent's unit has its own name again
    assert not any([await has_kairos(each) for each in machines])
    assert "kairos" not in (await sh(server, "k3s kubectl get configmaps -n kube-system -o json")).stdout
    for each in machines:
        await each.reboot()
    await until_ready(server, 2)
    assert await ready_nodes(server) == nodes
