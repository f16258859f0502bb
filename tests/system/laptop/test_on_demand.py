"""The bridge starts when kubectl or a command needs it, stops when it is idle, and survives sleep and a new network."""

from __future__ import annotations

import asyncio
import json
import os
import re
import shlex
import sys

import pytest
import yaml

from kairos_testing.agents import Network, install_engine, launch, until
from kairos_testing.images import oci_archive, pull
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError, Machine
from kairos_testing.laptop import RUNTIME, Laptop

pytestmark = pytest.mark.system

NODES = "kubectl get --raw /api/v1/nodes"  # the fake k3s has no API discovery

FIREWALL = """table inet laptop { chain input {
type filter hook input priority 0; policy drop;
iifname lo accept; ct state established,related accept; meta l4proto ipv6-icmp accept; udp dport 5353 accept
}; }"""
"""A laptop's usual firewall, which cannot know the bridge's port."""


async def add_cluster(lab: Lab, laptop: Laptop, name: str) -> Machine:
    node, network = await lab.add(f"{name}-1"), Network.new(1, operator=True)
    agents = await launch([node], network, network_id=name)
    await laptop.add_cluster(name, network, network.cloud_config(network_id=name))
    await until(agents, lambda seen: seen[0]["phase"] == "ready", 120, "the cluster")
    return node


@pytest.fixture
async def laptop(lab: Lab) -> Laptop:
    install_engine(lab)
    return await Laptop.set_up(await lab.add("laptop"))


async def pids(laptop: Laptop) -> list[str]:
    return (await laptop.sh("pgrep -f 'bridge [-]-on-demand'", check=False)).stdout.split()


async def until_stopped(laptop: Laptop) -> None:
    async def check() -> None:
        if await pids(laptop):
            raise LabError("the bridge still runs")

    await eventually(check, 90)


async def test_a_job_needs_only_two_variables_and_leaves_its_workspace_clean(lab, laptop):
    node = await lab.add("node")
    network = Network.new(1, operator=True)
    await until(await launch([node], network), lambda seen: seen[0]["phase"] == "ready", 120, "the cluster")
    laptop.file("shop.tar").write_bytes(oci_archive("shop:1", [{"/app": b"1"}]))
    before = set(laptop.file("").rglob("*"))
    job = await laptop.sh(f"""set -e
        export KAIROS_CLUSTER_CONFIG={shlex.quote(network.cloud_config())}
        export KAIROS_OPERATOR_KEY={shlex.quote(network.operator_key)}
        export HOME=/nonexistent KUBECONFIG="$(mktemp -d)/config"
        kairos get-kubeconfig --merge
        {NODES}
        kairos image push shop.tar --no-update
        kairos apply --json
        cat "$KUBECONFIG"
    """)
    await pull(node, "shop:1", 60)
    assert '"has_changes": false' in job.stdout
    assert "Warning" not in job.stderr
    for secret in (network.operator_key.strip(), network.token[-40:]):
        assert secret not in job.stdout + job.stderr
    assert set(laptop.file("").rglob("*")) == before


@pytest.mark.smoke("bridge")
async def test_kubectl_works_after_a_reboot_with_no_other_command(lab, laptop):
    await add_cluster(lab, laptop, "kairos")
    await laptop.sh("kairos get-kubeconfig --merge --timeout 60")
    assert list(yaml.safe_load(laptop.file(".kube/config").read_text())["users"][0]["user"]) == ["exec"]

    await laptop.reboot()
    assert await pids(laptop) == []
    answers = await asyncio.gather(*(laptop.sh(f"PATH=/nowhere bin/{NODES}") for _ in range(3)))

    assert all("kairos-1" in answer.stdout for answer in answers)
    assert len(await pids(laptop)) == 1


async def test_the_bridge_takes_no_known_port_and_keeps_uploads_on_disk_until_it_ends(lab, laptop):
    node = await add_cluster(lab, laptop, "kairos")
    await laptop.machine.run("mount", "-t", "tmpfs", "-o", "size=6M,mode=700,uid=65534", "tmpfs", RUNTIME)
    await laptop.machine.run("nft", FIREWALL)
    laptop.file("big.tar").write_bytes(oci_archive("big:1", [{"/model": os.urandom(8_000_000)}]))

    await laptop.sh('mkdir tmp; TMPDIR="$HOME/tmp" kairos image push big.tar')
    await pull(node, "big:1", 60)
    listening = (await laptop.machine.run("ss", "-Hlntu")).stdout
    assert {int(port) for port in re.findall(r":(\d+) ", listening) if int(port) < 32768} == {5353}  # mDNS is shared
    link = (await laptop.sh("kairos dashboard --no-open")).stdout.strip()
    assert "<title>" in (await laptop.sh(f"curl -sSf --noproxy '*' '{link}'")).stdout

    await laptop.reboot()
    cache = laptop.file(".cache/kairos/bridges")
    assert list(cache.glob("*/images/*"))
    await laptop.sh("kairos status")
    assert not list(cache.glob("*/images/*"))
    [pid] = await pids(laptop)
    await laptop.sh(f"kill {pid}")
    await until_stopped(laptop)
    assert [each.name for each in cache.iterdir()] == ["start.lock"]


@pytest.mark.thorough
async def test_kubectl_gets_no_credential_while_another_program_has_its_port(lab, laptop):
    await add_cluster(lab, laptop, "kairos")
    await laptop.sh("kairos get-kubeconfig --merge --timeout 60")
    port = yaml.safe_load(laptop.file(".kube/config").read_text())["clusters"][0]["cluster"]["server"].split(":")[2]
    await laptop.reboot()
    other = await laptop.machine.start(sys.executable, "-m", "http.server", "--bind", "127.0.0.1", port)
    await eventually(lambda: laptop.sh(f"bash -c 'exec 3<>/dev/tcp/127.0.0.1/{port}'"), 60)

    assert f"cannot listen on 127.0.0.1:{port}" in (await laptop.sh(NODES, check=False)).stderr
    await other.kill()
    assert "kairos-1" in (await laptop.sh(NODES)).stdout


@pytest.mark.thorough
async def test_an_idle_bridge_stops_but_not_during_a_connection_or_with_an_undelivered_write(lab, laptop):
    node = await add_cluster(lab, laptop, "kairos")
    printed = (await laptop.sh("KAIROS_BRIDGE_IDLE=4 kairos get-kubeconfig --timeout 60")).stdout
    assert "client-key-data" in printed
    port = yaml.safe_load(printed)["clusters"][0]["cluster"]["server"].rpartition(":")[2]
    await until_stopped(laptop)

    await laptop.sh("KAIROS_BRIDGE_IDLE=3 kairos status")
    first = await pids(laptop)
    await laptop.sh(f"bash -c 'exec 3<>/dev/tcp/127.0.0.1/{port}; sleep 5'")
    await laptop.sh("timeout 6 kairos ledger watch", check=False)
    await laptop.sh("timeout 8 kairos forward kairos-1:6443 --listen 16443", check=False)
    pausing = "from kairos_app.api.client import ApiClient; import time; ApiClient().get('status'); time.sleep(5)"
    await laptop.sh(shlex.join([sys.executable, "-c", pausing]))  # like an image push while it packs the layers
    assert await pids(laptop) == first

    await laptop.machine.link.down()
    await laptop.sh("kairos ledger set values written offline")
    await asyncio.sleep(20)
    assert await pids(laptop) == first
    await laptop.machine.link.up()
    await until_stopped(laptop)
    assert "offline" in (await node.run("kairos", "ledger", "get", "values", "written")).stdout


@pytest.mark.thorough
async def test_kubectl_works_after_sleep_a_change_of_network_and_a_crash(lab, laptop):
    node = await add_cluster(lab, laptop, "kairos")
    await laptop.sh(f"kairos get-kubeconfig --merge --timeout 60 && {NODES}")
    [pid] = await pids(laptop)

    await laptop.sh(f"kill -STOP {pid}")
    await laptop.machine.link.down()
    await asyncio.sleep(45)  # the node gives up the bridge and its connections
    await laptop.machine.link.up()
    await laptop.sh(f"kill -CONT {pid}")
    assert "kairos-1" in (await laptop.sh(NODES)).stdout

    other_lan = "ip address flush dev eth0; ip address add 192.168.88.2/24 dev eth0; ip route add default dev eth0"
    await node.run("ip", "route", "add", "192.168.88.0/24", "dev", "eth0")
    await laptop.machine.run("sh", "-ec", other_lan)
    assert "kairos-1" in (await laptop.sh(f"{NODES} --request-timeout=20s")).stdout
    assert await pids(laptop) == [pid]

    await laptop.sh(f"kill -KILL {pid}; rm .cache/kairos/clusters/*.credential")
    assert "kairos-1" in (await laptop.sh(NODES)).stdout


@pytest.mark.thorough
async def test_each_cluster_has_its_own_bridge_and_only_those_started_on_demand_are_replaced(lab, laptop):
    await asyncio.gather(add_cluster(lab, laptop, "home"), add_cluster(lab, laptop, "work"))
    assert "several clusters: home, work" in (await laptop.sh("kairos status", check=False)).stderr

    for name in ("home", "work"):
        await laptop.sh(f"kairos get-kubeconfig --merge --timeout 60 --cluster {name}")
    for name in ("home", "work"):
        assert f"{name}-1" in (await laptop.sh(f"{NODES} --context {name}")).stdout
        assert json.loads((await laptop.sh(f"KAIROS_CLUSTER={name} kairos status --json")).stdout)["network_id"] == name
    before = await pids(laptop)

    async def is_replaced() -> None:
        await laptop.sh("kairos --cluster work status")
        if len(set(before) & set(await pids(laptop))) != 1:
            raise LabError("the bridge with the outdated file still runs")

    await laptop.sh("echo '# edited' >>.config/kairos/work.yaml")
    await eventually(is_replaced, 60)

    own = await laptop.start("kairos bridge --cluster work")

    async def is_taken_over() -> None:
        if await laptop.bridges() != {"home": "on demand", "work": "running"}:
            raise LabError(own.last_lines())

    await eventually(is_taken_over, 60)
    await laptop.sh("echo '# edited' >>.config/kairos/work.yaml")
    assert "work-1" in (await eventually(lambda: laptop.sh(NODES), 60)).stdout
    assert "home-1" in (await laptop.sh("kairos status --cluster home")).stdout
    assert own.is_running
    assert len(await pids(laptop)) == 1


@pytest.mark.thorough
async def test_the_command_that_starts_a_bridge_reads_the_whole_ledger_on_a_slow_link(lab, laptop):
    node = await add_cluster(lab, laptop, "kairos")
    fill = (
        "import os; from kairos_app.api.client import ApiClient; client = ApiClient()\n"
        "for number in range(200): client.put(os.urandom(1500).hex(), 'ledger', 'values', str(number))"
    )
    await node.run(sys.executable, "-c", fill)
    await node.run(
        "tc", "qdisc", "add", "dev", "eth0", "root", "tbf", "rate", "1500kbit", "burst", "4k", "limit", "60k"
    )

    first = await laptop.sh("kairos ledger get values")

    assert first.stdout == (await node.run("kairos", "ledger", "get", "values")).stdout
