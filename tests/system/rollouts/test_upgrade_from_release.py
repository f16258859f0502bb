"""A cluster that version 0.2.0 made is upgraded by way of 0.8.0, and keeps everything that it had."""

import asyncio
import hashlib
import json
import signal
import subprocess
import sys
import zipfile
from functools import partial
from pathlib import Path

import pytest
from release.tools import native_architecture

from bench.idling.commits import runtime_of
from kairos_testing.agents import CONFIG, Agent, Network, until
from kairos_testing.fleets import KEY_FILE, LabFleet
from kairos_testing.k3s import install_fake_k3s
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from tests.released.sources import COMMITS
from tests.system.conftest import build_released_wheels
from tests.system.rollouts.test_upgrade import OLD, PATCH, publish

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(1800)]

KAIROS, K3S = "/opt/kairos/current/bin/kairos", "/usr/local/bin/k3s"
SETTINGS = "k3s: {args: [--node-label=applied=yes]}\nk3s-agent: {args: [--node-label=applied=yes]}\n"
LAUNCHER = '#!/bin/sh\nexec "$(dirname "$(readlink -f "$0")")/python" -BP -m kairos_core.cli "$@"\n'


def pack(directory: Path, build: str, wheels: Path, interpreter: str, libraries: Path) -> Path:
    """Write an archive with the code of these wheels. Unlike a real one, it uses a local Python and its libraries."""
    tree, python = directory / "kairos", Path(interpreter).resolve()
    site = tree / f"lib/{python.name}/site-packages"
    for wheel in set(wheels.glob("kairos_*.whl")) - set(wheels.glob("kairos_testing-*.whl")):
        with zipfile.ZipFile(wheel) as files:
            files.extractall(site)
    subprocess.run([python, "-m", "compileall", "-q", site], check=True)
    (site / "libraries.pth").write_text(f"{libraries}\n")
    (tree / "BUILD").write_text(build)
    (tree / "pyvenv.cfg").write_text(f"home = {python.parent}\n")
    for name in ("bin", "libexec"):
        (tree / name).mkdir()
    (tree / "libexec/python3").write_bytes(python.read_bytes()[:100])  # its header names the architecture
    (tree / "bin/python").symlink_to(python)
    (tree / "bin/kairos").write_text(LAUNCHER)
    (tree / "bin/kairos").chmod(0o755)
    archive = directory / "kairos.tar.gz"
    subprocess.run(["tar", "-I", "gzip -1", "-cf", archive, "-C", directory, "kairos"], check=True)
    (directory / "SHA256SUMS").write_text(f"{hashlib.sha256(archive.read_bytes()).hexdigest()}  {archive.name}\n")
    return archive


@pytest.fixture
def archives(tmp_path: Path, wheels: Path, libraries: Path) -> tuple[Path, Path, Path]:
    """Archives of version 0.2.0, of 0.8.0, and of the current code."""
    oldest = build_released_wheels(COMMITS["0.2.0"], tmp_path / "release")
    between = build_released_wheels(COMMITS["0.8.0"], tmp_path / "between")
    return (
        pack(tmp_path / "old", "0.2.0-old", oldest, *runtime_of(COMMITS["0.2.0"])),
        pack(tmp_path / "last", "0.8.0-last", between, *runtime_of(COMMITS["0.8.0"])),
        pack(tmp_path / "new", "99.0.0-new", wheels, sys.executable, libraries),
    )


async def install(agent: Agent, archive: Path) -> None:
    install_fake_k3s(agent.machine.path("/usr/local/bin"), version=OLD)
    script = f"cd /run/tmp && tar xzf $0 && kairos/bin/kairos self activate --no-test && {KAIROS} install"
    await agent.machine.run("sh", "-c", script, str(archive), timeout=300)


async def live_with_the_release(fleet: LabFleet, program: str, releases: Path) -> str:
    """Apply settings, upgrade Kubernetes and take a backup, all with the old version. Return the backup's ID."""

    async def kairos(*words: str) -> str:
        environment = {"KAIROS_OPERATOR_KEY": KEY_FILE}
        return (await fleet.laptop.machine.run(program, *words, env=environment, timeout=600)).stdout

    async def copied_backup() -> str:
        newest = json.loads(await kairos("backup", "list", "--json"))[0]
        if len(newest["copies"]) < len(fleet.nodes):
            raise LabError("the backup lacks a copy")
        return newest["id"]

    fleet.laptop.machine.path("/run/change.yaml").write_text(SETTINGS)
    await kairos("apply", "/run/change.yaml", "--yes")
    await kairos("upgrade", "kubernetes", PATCH, "--from", str(releases / PATCH), "--yes")
    await fleet.nodes[0].machine.run(K3S, "kubectl", "create", "namespace", "backed-up")
    await kairos("backup", "create")
    await fleet.nodes[0].machine.run(K3S, "kubectl", "create", "namespace", "later")
    return await eventually(copied_backup, 120)


async def kubernetes_process(agent: Agent) -> str:
    """Return the process ID, the start time and the arguments of a machine's k3s."""
    script = "ps -ww -eo pid,lstart,args | grep 'kairos_testing.k3s [sa]'"
    return (await agent.machine.run("sh", "-c", script)).stdout


async def namespaces(master: Agent) -> dict[str, str]:
    listed = json.loads((await master.machine.run(K3S, "kubectl", "get", "namespaces", "-o", "json")).stdout)
    return {each["metadata"]["name"]: each["metadata"]["uid"] for each in listed["items"]}


async def complete_definition(fleet: LabFleet) -> dict:
    async def read() -> dict:
        found = json.loads(await fleet.kairos("cluster", "definition", "--json"))
        if not found["uid"] or found["shared"] is None or found["differences"]:
            raise LabError(f"the definition is incomplete, or a machine differs: {found}")
        return found

    return await eventually(read, 180)


async def test_an_upgraded_cluster_gets_its_definition_without_a_restart_and_restores_its_old_backups(
    archives: tuple[Path, Path, Path], tmp_path: Path
) -> None:
    old, last, new = archives
    publish(tmp_path, PATCH)
    async with Lab(containers=True, systemd=True) as lab:
        program = str(old.with_name("kairos") / "bin/kairos")
        fleet = LabFleet(lab, laptop := Agent(await lab.add("laptop")), Network.new(1, operator=True))
        laptop.configure(fleet.network.cloud_config())
        laptop.machine.path(KEY_FILE).write_text(fleet.network.operator_key)
        bridge = await laptop.machine.start(program, "bridge", "--config", CONFIG)
        master, worker = await fleet.add("master"), await fleet.add("worker")
        await asyncio.gather(install(master, old), install(worker, old))
        await fleet.wait_until_ready()
        backup = await live_with_the_release(fleet, program, tmp_path)
        before, uid = (
            [await kubernetes_process(each) for each in fleet.nodes],
            (await namespaces(master))["kube-system"],
        )
        assert all("--node-label=applied=yes" in each for each in before)

        assert "the bridge at" in await fleet.kairos("backup", "list", code=1)
        upgrade = partial(laptop.machine.run, program, "upgrade", "agent", "--yes", env=fleet.environment, timeout=900)
        refused = await upgrade(str(new), check=False)
        assert (refused.code, "needs Kairos 0.8.0 or later" in refused.stderr) == (1, True), refused.stderr
        await upgrade(str(last))

        await bridge.kill(signal.SIGTERM)
        await laptop.machine.start("kairos", "bridge", "--config", CONFIG, log="new-bridge")
        await fleet.wait_until_ready()
        assert "The rollout is complete" in await fleet.kairos("upgrade", "agent", str(new), "--yes")
        definition = await complete_definition(fleet)
        assert (definition["uid"], definition["targets"]["kubernetes"]["version"]) == (uid, PATCH)
        assert definition["targets"]["settings"]["sha256"]
        assert {each.machine.path("/opt/kairos/current").readlink().name for each in fleet.nodes} == {"99.0.0-new"}
        assert [await kubernetes_process(each) for each in fleet.nodes] == before

        await master.machine.power_off()
        await until([laptop], lambda seen: not all(each["alive"] for each in seen[0]["machines"]), 120, "the loss")
        assert "restored on worker" in await fleet.kairos("restore", backup, "--to", "worker", "--yes")
        restored = await namespaces(worker)
        assert (restored["kube-system"], "backed-up" in restored, "later" in restored) == (uid, True, False)
        after = await complete_definition(fleet)
        assert (after["uid"], after["targets"]) == (uid, definition["targets"])
        assert "--node-label=applied=yes" in await kubernetes_process(worker)
        assert PATCH in (await worker.machine.run(K3S, "kubectl", "get", "node", "worker")).stdout


async def test_the_real_archive_of_the_release_is_upgraded_from_a_url_and_back(archive_for, released_archive):
    old = released_archive
    new = await asyncio.to_thread(archive_for, native_architecture())
    async with Lab(containers=True, systemd=True) as lab:
        fleet = await LabFleet.create(lab)
        await asyncio.gather(*[install(await fleet.add(name), old) for name in ("master", "worker")])
        await fleet.wait_until_ready()
        for command, archive in ((("upgrade", "agent", new.as_uri()), new), (("rollout", "undo"), old)):
            await fleet.kairos(*command, "--yes")
            running = {each.machine.path("/opt/kairos/current").readlink().name for each in fleet.nodes}
            assert running == {archive.parent.name}
            await fleet.wait_until_ready()
