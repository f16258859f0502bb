"""`kairos deploy --adopt` and `--hand-back` over SSH, with systemd and the fake k3s."""

import asyncio
import json
import re
import secrets
import signal

import pytest
import yaml

from kairos_testing.kubernetes.kubectl import eventually
from tests.samples import read_sample, require_sample
from tests.system.deploy.own_k3s import (
    TOKEN,
    files_after_hand_back,
    files_of,
    install_k3s,
    ready_nodes,
    server_and_agent,
    sh,
    starts_of,
    three_servers,
    until_ready,
)

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

PAGE = "docs/how-to/adopt-k3s.md"
SHOP = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "shop", "namespace": "default"}}


async def has_kairos(machine):
    found = await sh(
        machine, "ls -d /opt/kairos /var/lib/kairos/* /etc/kairos/*.yaml /usr/local/bin/kairos", check=False
    )
    return bool(found.stdout)


async def test_a_cluster_is_adopted_with_one_restart_and_handed_back_with_its_own_files(site):
    machines = await server_and_agent(site)
    server = machines[0]
    nodes = await ready_nodes(server)
    files = [await files_of(each) for each in machines]

    refused = await site.sh("kairos deploy server agent", check=False)
    assert "kairos deploy --adopt" in refused.stderr
    assert "with all its local volumes" in refused.stderr

    adopted = await site.sh("kairos deploy --adopt agent server --yes")
    print(adopted.stdout)
    assert TOKEN not in adopted.stdout + adopted.stderr
    assert await ready_nodes(server) == nodes
    assert [starts_of(each) for each in machines] == [2, 2]
    assert TOKEN not in (await sh(machines[1], "cat /etc/systemd/system/k3s-agent.service.env")).stdout
    backup = await sh(server, "cd /var/lib/rancher/k3s/before-kairos-* && sha256sum -c sha256sums && cat token")
    assert "sqlite.db: OK" in backup.stdout
    assert TOKEN in backup.stdout

    partial = await site.sh("kairos deploy --hand-back server --yes", check=False)
    assert f"the cluster also has {nodes[0]}" in partial.stderr
    for each in machines:
        await sh(each, "systemctl stop kairos")
    for host, reason in (("server", "the cluster has 2 Nodes"), ("agent", "neither an agent nor a k3s server")):
        assert reason in (await site.sh(f"kairos deploy --hand-back {host} --yes", check=False)).stderr

    print((await site.sh("kairos deploy --hand-back server agent --yes")).stdout)
    assert [await files_after_hand_back(each) for each in machines] == files
    assert [starts_of(each) for each in machines] == [3, 3]  # without the agent token, and under the unit's own name
    assert not any([await has_kairos(each) for each in machines])
    assert "kairos" not in (await sh(server, "k3s kubectl get configmaps -n kube-system -o json")).stdout
    for each in machines:
        await each.reboot()
    await until_ready(server, 2)
    assert await ready_nodes(server) == nodes


@pytest.mark.thorough
async def test_after_an_apply_a_worker_returns_to_its_own_unit_with_its_own_server_and_name(site):
    server = await site.add("server")
    agent = await site.add("agent")
    await sh(agent, f"echo {server.ipv4} k3s.example >>/etc/hosts")
    await install_k3s(server, "server", "--tls-san", "k3s.example", K3S_TOKEN=TOKEN)
    join = {"K3S_URL": "https://k3s.example:6443", "K3S_TOKEN": TOKEN}
    await install_k3s(agent, "agent", "--with-node-id", name="k3s-node", **join)
    await until_ready(server, 2)
    nodes = await ready_nodes(server)
    await site.sh("kairos deploy --adopt server agent --yes")
    await site.sh("echo 'k3s-agent: {args: [--node-label=a=b]}' >change.yaml && kairos apply change.yaml --yes")

    done = await site.sh("kairos deploy --hand-back server agent --yes")

    print(done.stdout)
    assert done.stdout.count("repeat your first installer command") == 2
    await sh(agent, "systemctl is-active k3s-node && ! systemctl cat k3s-agent")
    assert "https://k3s.example:6443" in agent.path("/etc/systemd/system/k3s-node.service.env").read_text()
    settings = agent.path("/etc/rancher/k3s/config.yaml.d/zz-from-kairos.yaml").read_text()
    assert yaml.safe_load(settings) == {"node-label+": ["a=b"]}
    await agent.reboot()
    await until_ready(server, 2)
    assert await ready_nodes(server) == nodes


@pytest.mark.thorough
async def test_a_dry_run_and_a_refusal_change_nothing(site):
    machines = await server_and_agent(site)
    files = [await files_of(each) for each in machines]

    planned = await site.sh(read_sample(PAGE)[0])
    partial = await site.sh("kairos deploy --adopt server --yes", check=False)
    unasked = await site.sh("kairos deploy --adopt server agent", check=False)
    await sh(machines[1], "touch -d 'now + 1 minute' /etc/systemd/system/k3s-node.service.env")
    edited = await site.sh("kairos deploy --adopt server agent --yes", check=False)

    require_sample(PAGE, re.sub(r"agent-\w+", "pi-2", planned.stdout))  # the Node's name has an id
    assert "the cluster also has the Nodes agent-" in partial.stderr
    assert "add --yes" in unasked.stderr
    assert "k3s-node.service.env changed after k3s started" in edited.stderr
    assert [await files_of(each) for each in machines] == files
    assert [starts_of(each) for each in machines] == [1, 1]
    assert not any([await has_kairos(each) for each in machines])
    assert not list(site.file(".config").glob("kairos/*"))


@pytest.mark.thorough
async def test_after_a_failure_every_machine_has_its_own_files_and_the_next_run_succeeds(site):
    machines = server, agent = await server_and_agent(site)
    nodes = await ready_nodes(server)
    files = [await files_of(each) for each in machines]
    program = agent.path("/usr/local/bin/k3s")
    working = program.read_text()
    program.write_text(working.replace("\n", '\ncase "$*" in *--node-name*) echo broken; exit 1 ;; esac\n', 1))

    failed = await site.sh("kairos deploy --adopt server agent --yes", check=False)

    print(failed.stdout, failed.stderr)
    assert failed.code == 1
    assert "k3s is not ready under Kairos on:\n  agent" in failed.stderr
    assert "The adoption was undone" in failed.stderr
    assert "broken" in (await site.sh(re.search("For details: (.*)", failed.stderr)[1])).stdout
    assert [await files_of(each) for each in machines] == files
    assert not any([await has_kairos(each) for each in machines])
    await sh(agent, "systemctl is-active k3s-node && ! systemctl is-active k3s-agent")
    assert await ready_nodes(server) == nodes

    program.write_text(working)
    await site.sh("kairos deploy --adopt server agent --yes")
    assert await ready_nodes(server) == nodes


@pytest.mark.thorough
async def test_a_hand_back_that_leaves_a_broken_k3s_removes_kairos_and_fails(site):
    machines = _, agent = await server_and_agent(site)
    await site.sh("kairos deploy --adopt server agent --yes")
    agent.path("/usr/local/bin/k3s").write_text("#!/bin/sh\necho broken; exit 1\n")

    failed = await site.sh("kairos deploy --hand-back server agent --yes", check=False)

    print(failed.stdout, failed.stderr)
    assert failed.code == 1
    assert "Kairos is removed from all machines, but k3s is not ready on:\n  agent" in failed.stderr
    assert "broken" in (await site.sh(re.search("For details: (.*)", failed.stderr)[1])).stdout
    assert not any([await has_kairos(each) for each in machines])


async def run_until(site, command, pattern):
    """Start a command, and return it a moment after it has printed a line."""
    process = await site.laptop.start(*site.command(f"exec {command}"), env=site.env, log=secrets.token_hex(4))
    while not re.search(pattern, process.last_lines(1000)):
        assert process.is_running, f"{command} has ended before {pattern!r}:\n{process.last_lines(40)}"
        await asyncio.sleep(0.05)
    await asyncio.sleep(0.3)
    return process


async def kill_at(site, command, *patterns):
    for pattern in patterns:
        process = await run_until(site, command, pattern)
        await process.kill(signal.SIGKILL)
        print(f"killed at {pattern!r}:\n{process.last_lines(6)}")


@pytest.mark.thorough
@pytest.mark.timeout(2400)
async def test_both_commands_continue_after_a_kill_at_each_step_and_after_a_power_cut(site):
    servers = one, _, three = await three_servers(site)
    one.path("/etc/shop.json").write_text(json.dumps(SHOP))
    await sh(one, "k3s kubectl create -f /etc/shop.json")
    files = [await files_of(each) for each in servers]
    token = one.path("/var/lib/rancher/k3s/server/token").read_text()
    adopt = "kairos deploy --adopt one two three --yes"

    await kill_at(site, adopt, "copying Kairos", "Adoption is", "installing the service", "Waiting for the agents")
    await kill_at(site, adopt, "backing up", "one +restarting k3s", "one +ready")
    process = await run_until(site, adopt, "three +restarting k3s")
    await eventually(lambda: sh(three, "grep -q 'Kairos sets' /etc/rancher/k3s/config.yaml"), 120)
    await three.power_off()
    assert await process.wait(300) == 1
    assert "run the same command again" in process.last_lines()
    await three.power_on()
    await kill_at(site, adopt, "two +restarting k3s", "without its temporary role")
    print((await site.sh(adopt)).stdout)

    assert await ready_nodes(one) == ["one", "three", "two"]
    assert [starts_of(each) for each in servers[:2]] == [2, 2]
    assert not any(each.path("/etc/kairos/kairos_role.yaml").exists() for each in servers)
    assert "The cluster is adopted" in (await site.sh(adopt)).stdout

    hand_back = "kairos deploy --hand-back one two three --yes"
    await kill_at(site, hand_back, "stopping the agent", "one +k3s has its own", "objects of Kairos", "Renamed")
    print((await site.sh(hand_back)).stdout)

    assert [await files_after_hand_back(each) for each in servers] == files
    assert not any([await has_kairos(each) for each in servers])
    assert starts_of(one) == 3  # it has dropped the agent token
    assert one.path("/var/lib/rancher/k3s/server/token").read_text() == token
    await sh(three, "k3s kubectl get configmap shop -o json")


@pytest.mark.thorough
async def test_a_cluster_in_the_vpn_is_not_handed_back(site):
    machine = await site.add("node")
    site.publish_fake_k3s()
    await site.sh("kairos deploy node")

    refused = await site.sh("kairos deploy --hand-back node --yes", check=False)

    assert refused.code == 1
    assert "uses the addresses of the VPN" in refused.stderr
    await sh(machine, "systemctl is-active kairos")
