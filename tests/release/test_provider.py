"""The bundle's provider forms a cluster when it is called as kairos-agent calls it, on machines with systemd."""

import asyncio
import json
import os
import subprocess
import tarfile
from pathlib import Path

import pytest
from release.images import write_bundle
from release.tools import native_architecture

from kairos_testing.agents import Agent, Network, until
from kairos_testing.k3s import install_fake_k3s
from kairos_testing.lab import Lab, Machine

pytestmark = [
    pytest.mark.system,
    pytest.mark.timeout(600),
    pytest.mark.skipif(os.geteuid() != 0, reason="systemd needs cgroups of its own, and so root"),
]

EXAMPLE = """#cloud-config
hostname: "kubevip-{{ trunc 4 .MachineID }}"
users:
- name: "kairos"
  passwd: "kairos"
p2p:
 network_token: "TOKEN"
"""
"""The settings of the minimal example in upstream's manual."""

PROVIDER = "/usr/local/bin/agent-provider-kairos"
LARGEST_INLINE = 8192

FAKE_KAIROS_AGENT = """#!/bin/sh
if systemctl is-active --quiet k3s k3s-agent; then state=running; else state=stopped; fi
echo "$2 $state" >>/var/log/stages
sleep 600 &
"""
"""Records each stage and the state of k3s, and leaves a daemon behind, as a stage may."""


def unpack_bundle(archive: Path, directory: Path) -> None:
    with tarfile.open(write_bundle(archive, native_architecture(), directory)) as bundle:
        for layer in json.load(bundle.extractfile("manifest.json"))[0]["Layers"]:
            subprocess.run(["tar", "-xz", "-C", directory], input=bundle.extractfile(layer).read(), check=True)


async def install_bundle(lab: Lab, archive: Path, directory: Path) -> None:
    unpack_bundle(archive, directory)
    install_fake_k3s(lab.programs)
    (lab.programs / "kairos-agent").write_text(FAKE_KAIROS_AGENT)
    (lab.programs / "kairos-agent").chmod(0o755)
    for machine in lab.machines:
        await machine.run("env", f"--chdir={directory}", "./run.sh", timeout=300)


async def send_event(machine: Machine, event: str, payload: dict) -> dict:
    """Call the provider by go-pluggable's protocol: wait until both pipes close, and parse all of the output."""
    request = {"name": event, "data": json.dumps(payload), "file": ""}
    if len(request["data"]) > LARGEST_INLINE:
        machine.path("/run/pluggable").write_text(request["data"])
        request |= {"data": "", "file": "/run/pluggable"}
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), asyncio.subprocess.PIPE)
    process = await asyncio.create_subprocess_exec(*machine.command_line(PROVIDER, event), **pipes)
    output, errors = await asyncio.wait_for(process.communicate(json.dumps(request).encode()), 180)
    assert process.returncode == 0, errors
    return json.loads(output)


async def boot(machine: Machine, config: str) -> dict:
    assert await send_event(machine, "agent.boot", {"config": config}) == {}
    return await send_event(
        machine, "agent.bootstrap", {"api": "http://127.0.0.1:8080", "config": config, "logfile": ""}
    )


async def ready_cluster(lab: Lab) -> list[tuple]:
    agents = [Agent(machine) for machine in lab.machines]
    seen = await until(agents, lambda seen: all(each["me"]["engine"] == "ready" for each in seen), 180, "a cluster")
    return [(each["cluster_id"], *(each["me"][key] for key in ("role", "peer", "address"))) for each in seen]


async def stages(machine: Machine, count: int) -> list[str]:
    async with asyncio.timeout(60):
        while len(lines := machine.path("/var/log/stages").read_text().splitlines()) < count:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
    return lines


async def agent_pid(machine: Machine) -> str:
    return (await machine.run("systemctl", "show", "--property=MainPID", "kairos")).stdout


@pytest.mark.smoke("os_provider")
async def test_the_provider_starts_kubernetes_between_the_stages_of_a_first_boot(archive: Path, tmp_path: Path) -> None:
    async with Lab(1, systemd=True) as lab:
        await install_bundle(lab, archive, tmp_path)
        [machine] = lab.machines
        response = await boot(machine, EXAMPLE.replace("TOKEN", Network.new(1).token) + " minimum_nodes: 1\n")
        assert "started the agent" in response["state"]
        await ready_cluster(lab)
        assert await stages(machine, 3) == [
            "kairos-agent.bootstrap stopped",
            "provider-kairos.bootstrap.before.master stopped",
            "provider-kairos.bootstrap.after.master running",
        ]


@pytest.mark.thorough
async def test_the_providers_cluster_survives_a_reboot_that_resets_the_etc_directory(
    archive: Path, tmp_path: Path
) -> None:
    async with Lab(2, systemd=True) as lab:
        await install_bundle(lab, archive, tmp_path)
        small = EXAMPLE.replace("TOKEN", Network.new(2).token)
        configs = dict(zip(lab.machines, (small, f"{small}# {'x' * LARGEST_INLINE}\n"), strict=True))
        for response in await asyncio.gather(*(boot(*each) for each in configs.items())):
            assert "started the agent" in response["state"]
        before = await ready_cluster(lab)
        assert sorted(role for _, role, *_ in before) == ["master", "worker"]
        for machine, (_, role, *_) in zip(lab.machines, before, strict=True):
            assert await stages(machine, 3) == [
                "kairos-agent.bootstrap stopped",
                f"provider-kairos.bootstrap.before.{role} stopped",
                f"provider-kairos.bootstrap.after.{role} running",
            ]

        first = lab.machines[0]
        pid = await agent_pid(first)
        assert (await boot(first, small))["state"] == "nothing to change"
        assert "did you mean loglevel" in (await boot(first, f"{small} loglevl: debug\n"))["state"]
        assert await agent_pid(first) == pid
        configs[first] = f"{small} loglevel: debug\n"
        assert "restarted the agent" in (await boot(first, configs[first]))["state"]
        [saved] = first.path("/var/lib/kairos/provider").glob("config-*/*")
        assert (saved.read_text(), saved.stat().st_mode & 0o777) == (configs[first], 0o600)

        # An image keeps /etc/systemd and /etc/rancher. The second machine loses even the services.
        await lab.machines[1].run("sh", "-c", "rm -r /etc/systemd/system/*")
        for machine in lab.machines:
            await machine.run("sh", "-c", "rm -r /etc/kairos/* /var/log/stages")
            await machine.power_off()
        for machine in lab.machines:
            await machine.power_on()
            assert "error" not in await boot(machine, configs[machine])
        assert await ready_cluster(lab) == before
        for machine in lab.machines:
            assert [line.split()[0] for line in await stages(machine, 1)] == ["kairos-agent.bootstrap"]
