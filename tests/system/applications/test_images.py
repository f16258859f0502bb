"""Pushes images from a laptop to real agents, and pulls them from the nodes' registries."""

from __future__ import annotations

import asyncio
import json
import random
import sys

import pytest

from kairos_testing.agents import CONFIG, until
from kairos_testing.fleets import LabFleet
from kairos_testing.images import REGISTRY, oci_archive, pull, web_application
from kairos_testing.lab import Lab, LabError, Machine
from tests.system.real_cluster import TIMEOUT, cluster_of, kairos

pytestmark = pytest.mark.system

STORE, BASE = "/var/lib/kairos/images", {"/base": random.Random(1).randbytes(3_000_000)}
SQUAT = "import socket, time; s = socket.create_server(('127.0.0.1', 376)); time.sleep(600)"


async def push(fleet: LabFleet, name: str, *layers: dict, code: int = 0, **options) -> str:
    fleet.laptop.machine.path("/run/image.tar").write_bytes(oci_archive(name, layers, **options))
    return await fleet.kairos("image", "push", "/run/image.tar", "--timeout=90s", code=code)


def digest_in(output: str) -> str:
    return "sha256:" + output.partition("@sha256:")[2][:64]


def stored(machine: Machine) -> int:
    return sum(file.stat().st_size for file in machine.path(STORE).glob("*"))


def sent(machine: Machine) -> int:
    return int(machine.path("/sys/class/net/eth0/statistics/tx_bytes").read_text())


async def eventually(condition) -> None:
    async with asyncio.timeout(60):
        while not await condition():  # noqa: ASYNC110
            await asyncio.sleep(0.5)


async def listens(machine: Machine) -> bool:
    return ":376 " in (await machine.run("ss", "-ltn")).stdout


async def start_bridge(fleet: LabFleet) -> None:
    fleet.laptop.process = await fleet.laptop.machine.start("kairos", "bridge", "--config", CONFIG)
    await until([fleet.laptop], lambda seen: sum(each["alive"] for each in seen[0]["machines"]) > 2, 60, "nodes")


async def cluster(lab: Lab, *sites: str, **p2p) -> tuple[LabFleet, list[Machine]]:
    fleet = await LabFleet.create(lab)
    for number, site in enumerate(sites):
        await (await fleet.add(f"node-{number}", site=site, **p2p)).start()
    await fleet.wait_until_ready()
    return fleet, [agent.machine for agent in fleet.nodes]


@pytest.mark.smoke("images")
@pytest.mark.timeout(400)
async def test_an_image_is_pushed_updated_repaired_and_removed(lab: Lab) -> None:
    fleet, nodes = await cluster(lab, "shop", "shop", "ship", images={"quota_mb": 8})
    laptop = fleet.laptop.machine
    assert not await listens(nodes[0])
    assert "needs linux/" in await push(fleet, "shop:1", BASE, cpus=["s390x"], code=1)
    assert stored(laptop) == 0

    output = await push(fleet, "shop:1", BASE, {"/app": b"one"})
    assert f"{REGISTRY}/shop:1@sha256:" in output
    first, before = digest_in(output), sent(laptop)
    output = await push(fleet, "shop:1", BASE, {"/app": b"two"})
    assert "keep the old image" in output
    assert sent(laptop) - before < 1_000_000

    too_large = await push(fleet, "shop:1", {"/large": random.Random(2).randbytes(9_000_000)}, code=1)
    assert "p2p.images.quota_mb" in too_large
    rows = json.loads(await fleet.kairos("image", "list", "--json"))
    assert [(row["state"], row["digest"]) for row in rows] == [("current", digest_in(output)), ("previous", first)]

    async def is_at_both_sites() -> bool:
        return "node-2" in json.loads(await fleet.kairos("image", "list", "--json"))[0]["holders"]

    await eventually(is_at_both_sites)
    await fleet.laptop.stop()
    layer = max(nodes[2].path(STORE).iterdir(), key=lambda file: file.stat().st_size)
    layer.write_bytes(bytes(layer.stat().st_size))
    assert await asyncio.gather(*(pull(node, "shop:1") for node in nodes)) == [digest_in(output)] * 3
    assert await pull(nodes[1], f"shop:1@{first}") == first
    with pytest.raises(LabError, match="404"):
        await pull(nodes[1], "shop:2")

    await start_bridge(fleet)
    await fleet.kairos("image", "remove", f"{REGISTRY}/shop:1")

    async def is_clean() -> bool:
        return not any(map(stored, (laptop, *nodes))) and not await listens(nodes[0])

    await eventually(is_clean)


@pytest.mark.thorough
@pytest.mark.timeout(400)
@pytest.mark.remedy("kairos image")
async def test_holders_are_replaced_and_the_advice_of_the_doctor_works(lab: Lab) -> None:
    fleet, nodes = await cluster(lab, "", "", "")
    squatter = await nodes[0].start(sys.executable, "-c", SQUAT)
    await eventually(lambda: listens(nodes[0]))
    digest = digest_in(await push(fleet, "shop:1", BASE))
    assert "cannot listen on 127.0.0.1:376" in (await nodes[0].run("kairos", "doctor", check=False)).stdout
    await squatter.kill()
    await eventually(lambda: listens(nodes[0]))
    assert await pull(nodes[0], "shop:1") == digest
    assert "operator key" in (await nodes[1].run("kairos", "image", "remove", "shop:1", check=False)).stderr

    async def holders() -> set[str]:
        return set(json.loads((await nodes[0].run("kairos", "image", "list", "--json")).stdout)[0]["holders"])

    await fleet.laptop.stop()
    lost = max(await holders())
    await next(node for node in nodes if node.name == lost).power_off()

    async def is_replaced() -> bool:
        return await holders() == {node.name for node in nodes} - {lost}

    await eventually(is_replaced)

    async def is_reported() -> bool:
        return "kairos image push shop:1" in (await nodes[0].run("kairos", "doctor", check=False)).stdout

    async def is_cleared() -> bool:
        return not await is_reported()

    for file in [file for node in nodes if node.name != lost for file in node.path(STORE).iterdir()]:
        file.unlink()
    await eventually(is_reported)
    await start_bridge(fleet)
    await push(fleet, "shop:1", BASE)
    await eventually(is_cleared)
    assert await pull(nodes[0], "shop:1") == digest


@pytest.mark.thorough
@pytest.mark.timeout(1200)
@pytest.mark.kubernetes
@pytest.mark.acceptance
async def test_kubernetes_runs_a_pushed_image_while_the_laptop_is_off(forks) -> None:
    async with cluster_of(forks, 3, elects=False) as cluster:
        laptop, master = cluster.laptop, cluster.masters[0].machine
        laptop.path("/run/shop.tar").write_bytes(web_application("shop:1", "Welcome"))
        reference = (await kairos(laptop, "image", "push", "/run/shop.tar")).strip()
        [row] = json.loads(await kairos(laptop, "image", "list", "--json"))
        [other] = {agent.name for agent in cluster.agents} - set(row["holders"])
        await laptop.power_off()

        async def kubectl(*words: str) -> str:
            admin = f"--kubeconfig={cluster.distribution.admin_kubeconfig}"
            return (await master.run("kubectl", admin, *words, timeout=TIMEOUT)).stdout

        for pod, node, image in (("tag", other, f"{REGISTRY}/shop:1"), ("digest", row["holders"][0], reference)):
            await kubectl("run", pod, f"--image={image}", "--overrides", json.dumps({"spec": {"nodeName": node}}))
            await kubectl("wait", f"pod/{pod}", "--for=condition=Ready", "--timeout=300s")
            assert "Welcome" in await kubectl("exec", pod, "--", "cat", "/www/index.html")
