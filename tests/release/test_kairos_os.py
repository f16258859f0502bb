"""A cluster follows docs/how-to/kairos-os.md, on machines with the mounts of the Kairos OS."""

import asyncio
import hashlib
import json
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest
from release.images import write_bundle
from release.tools import native_architecture

from kairos_testing.agents import Agent, until
from kairos_testing.k3s import install_fake_k3s
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError, Machine
from kairos_testing.lab.kairos_os import KAIROS, OsImage, OsMachine

pytestmark = [
    pytest.mark.system,
    pytest.mark.timeout(2400),
    pytest.mark.skipif(os.geteuid() != 0, reason="systemd needs cgroups of its own, and so root"),
]

OLD = "v1.33.4+k3s1"
PATCHED = "v1.33.5+k3s1"
NEW = "v1.34.2+k3s1"
FLAG = "--kubelet-arg=max-pods=200"
PROCESSES = ("ps", "-eww", "-o", "args")
TIMEOUT = 600


@dataclass
class Laptop:
    machine: Machine

    async def kairos(self, *words: str) -> str:
        return (await self.machine.run("kairos", *words, timeout=TIMEOUT)).stdout


async def until_shown(text: str, machine: Machine, *command: str) -> str:
    async def attempt() -> str:
        done = await machine.run(*command, check=False, timeout=TIMEOUT)
        if text not in done.stdout:
            await asyncio.sleep(2)
            raise LabError(f"{text!r} is not in: {done.stdout}{done.stderr}")
        return done.stdout

    return await eventually(attempt, TIMEOUT)


@asynccontextmanager
async def journals_on_failure(lab: Lab) -> AsyncIterator[None]:
    try:
        yield
    except LabError, AssertionError:
        for machine in lab.machines:
            with suppress(LabError):  # it is switched off
                print((await machine.run("journalctl", "--lines=60", "--unit=kairos*")).stdout)
        raise


async def ready(*nodes: OsMachine) -> list[dict]:
    agents = [Agent(node.machine) for node in nodes]
    seen = await until(agents, lambda seen: all(each["me"]["engine"] == "ready" for each in seen), TIMEOUT, "ready")
    return [{key: each["me"][key] for key in ("role", "peer")} | {"cluster": each["cluster_id"]} for each in seen]


async def first_boot(lab: Lab, archive: Path, count: int) -> tuple[Laptop, list[OsMachine]]:
    """Install machines that cannot get the bundle at first. Return the master first."""
    media = lab.directory / "media"
    media.mkdir()
    laptop = Laptop(await lab.add("laptop"))
    config = await laptop.kairos("init", "--os-bundle=/media/bundle.tar", f"--nodes={count}")
    nodes = [await OsMachine.add(lab, f"node-{number}", OsImage(k3s=OLD), media) for number in range(count)]
    for node in nodes:
        await node.install(config, "95_userdata/userdata.yaml")
        assert "bundle.tar" in await node.booted()
    write_bundle(archive, native_architecture(), media).rename(media / "bundle.tar")
    roles = {node: each["role"] for node, each in zip(nodes, await ready(*nodes), strict=True)}
    return laptop, sorted(nodes, key=roles.get)


async def upgrade_os(node: OsMachine, k3s: str) -> None:
    before = await ready(node)
    node.upgrade(OsImage(k3s=k3s))
    await node.machine.reboot(TIMEOUT)
    log = await node.booted()
    assert "as a service" in log
    assert "next boot" not in log
    assert await ready(node) == before


async def problems(node: OsMachine) -> dict[str, list[str]]:
    """Return the commands that the doctor suggests, by the code of the finding."""
    done = await node.machine.run(KAIROS, "doctor", "--json", check=False, timeout=TIMEOUT)
    return {each["code"]: each["commands"] for each in json.loads(done.stdout)}


async def upgrade_kubernetes(lab: Lab, laptop: Laptop, version: str) -> None:
    k3s = install_fake_k3s(lab.directory / "release", version=version)
    checksums = k3s.with_name(f"sha256sum-{native_architecture()}.txt")
    checksums.write_text(f"{hashlib.sha256(k3s.read_bytes()).hexdigest()}  k3s\n")
    await laptop.kairos("upgrade", "kubernetes", version, "--yes", f"--from={k3s.parent}")


async def follow_advice(node: OsMachine, code: str) -> None:
    [command] = (await problems(node))[code]
    await node.machine.run(*command.removeprefix("sudo ").split(), timeout=TIMEOUT)


async def until_running(version: str, node: OsMachine) -> None:
    """Read the log, because the fake's server gives its own version to all Nodes."""
    await until_shown(version, node.machine, "sh", "-c", "journalctl -b -t k3s | grep 'Starting k3s' | tail -n 1")
    await ready(node)


async def remove_and_join(laptop: Laptop, node: OsMachine) -> None:
    extension = node.machine.path("/var/lib/kairos/extensions/wifi.sysext.raw")
    extension.parent.mkdir()
    extension.touch()
    await laptop.kairos("node", "remove", node.hostname, "--yes")
    await eventually(lambda: node.machine.run("test", "-e", "/var/lib/kairos/left"), TIMEOUT)
    await node.machine.run(KAIROS, "join", timeout=TIMEOUT)
    assert extension.exists()


@pytest.mark.remedy("kairos engine use-os-version")
async def test_a_cluster_keeps_its_settings_through_os_upgrades_a_removal_and_a_new_join(archive: Path) -> None:
    async with Lab(systemd=True) as lab, journals_on_failure(lab):
        laptop, (master, worker) = await first_boot(lab, archive, 2)
        await laptop.kairos("get-kubeconfig", "--merge")
        laptop.machine.path("/run/settings.yaml").write_text(f"k3s-agent: {{args: [{FLAG}]}}")
        await laptop.kairos("apply", "/run/settings.yaml", "--yes")

        await upgrade_os(master, PATCHED)
        status = await until_shown(f"upgrade the OS to an image with {PATCHED}", laptop.machine, "kairos", "status")
        assert "upgrade kubernetes" not in status
        await upgrade_kubernetes(lab, laptop, PATCHED)  # against the advice: it hides the k3s of the worker's image

        await upgrade_os(master, NEW)
        await upgrade_os(worker, NEW)
        await until_running(NEW, master)
        await until_running(PATCHED, worker)
        await follow_advice(worker, "os-version-hidden")
        await until_running(NEW, worker)
        await until_shown(FLAG, worker.machine, *PROCESSES)

        await remove_and_join(laptop, worker)
        assert len({each["cluster"] for each in await ready(master, worker)}) == 1
        await until_shown(FLAG, worker.machine, *PROCESSES)
