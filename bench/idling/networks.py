"""Starts the networks that then idle. Every agent is a service of systemd. These functions raise LabError."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from kairos_testing.agents import Agent, Network, Status, until
from kairos_testing.images import web_application
from kairos_testing.kubernetes import K3sRelease, Kubectl
from kairos_testing.kubernetes.ingress import application_objects
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, Machine

TIMEOUT = 600.0
"""Seconds for one step."""

_KEY = "/etc/kairos/operator.key"
_IMAGE = "/run/tmp/shop.tar"
_OF_USERS = {"network_id": "kairos", "dns": True}
"""The settings of a user's cluster, where those of the test kit differ."""


async def start_without_kubernetes(lab: Lab, program: str) -> None:
    """Connect the machines of a lab with a VPN. `program` is the `kairos` executable."""
    config = Network.new(len(lab.machines)).cloud_config(auto={"enable": False})
    agents = await _install(lab.machines, program, config)
    await until(agents, _are_connected, TIMEOUT, "a network")


async def start_cluster(lab: Lab, program: str, k3s: K3sRelease, restic: Path, *, is_metered: bool) -> Machine:
    """Form a cluster with an application, and return its master."""
    settings = {**_OF_USERS, "volumes": {"restic": str(restic)}, "metered": is_metered}
    network = Network.new(len(lab.machines), operator=True)
    await asyncio.gather(*map(k3s.install, lab.machines))
    agents = await _install(lab.machines, program, network.cloud_config(sections=k3s.sections(), **settings))
    seen = await until(agents, _are_ready, TIMEOUT, "Kubernetes is ready")
    [master] = (each for each, status in zip(lab.machines, seen, strict=True) if status["me"]["role"] != "worker")
    master.path(_KEY).touch(0o600)
    master.path(_KEY).write_text(network.operator_key)
    kubectl = Kubectl(master, k3s.admin_kubeconfig, ("/usr/local/bin/kubectl",))
    worker = next(status["me"] for status in seen if status["me"]["role"] == "worker")
    await _add_application(master, program, kubectl, worker)
    return master


async def _install(machines: Sequence[Machine], program: str, config: str) -> list[Agent]:
    agents = [Agent(machine) for machine in machines]
    for agent in agents:
        agent.configure(config)
    await asyncio.gather(*(machine.run(program, "install", timeout=TIMEOUT) for machine in machines))
    return agents


async def _add_application(master: Machine, program: str, kubectl: Kubectl, worker: Mapping[str, Any]) -> None:
    """Run a pushed image on a worker, with a volume and an Ingress with HTTPS. Then take the backups of this hour."""

    async def kairos(*words: str) -> None:
        run = partial(master.run, program, *words, env={"KAIROS_OPERATOR_KEY": _KEY}, timeout=TIMEOUT)
        await eventually(run, TIMEOUT)

    master.path(_IMAGE).write_bytes(await asyncio.to_thread(web_application, "shop:1", "shop"))
    await kairos("image", "push", _IMAGE)
    deployment, *others = application_objects("shop", "localhost:376/shop:1")
    deployment["spec"]["template"]["spec"]["nodeSelector"] = {"kubernetes.io/hostname": worker["name"]}
    await eventually(partial(kubectl.apply, deployment, *others), TIMEOUT)
    await kairos("https", "enable")
    await kubectl.run("rollout", "status", "deployment/shop", f"--timeout={TIMEOUT:.0f}s", timeout=TIMEOUT)
    await kairos("volume", "backup", "shop")
    await kairos("backup", "create")


def _are_ready(seen: list[Status]) -> bool:
    return all(status["me"]["engine"] == "ready" for status in seen)


def _are_connected(seen: list[Status]) -> bool:
    return all(sum(machine["alive"] for machine in status["machines"]) == len(seen) for status in seen)
