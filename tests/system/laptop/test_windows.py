"""An administrator's day on Windows: its CPython runs under Wine, and the nodes are real agents with the fake k3s."""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import re
import sys
import time

import pytest

from kairos_testing.agents import Agent, Network, install_engine
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError, Process
from kairos_testing.windows import WindowsLaptop
from tests.system.backups.test_restore import create, names, until_roles
from tests.system.deploy.test_dashboard_actions import CLIENT

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(2400)]

TIMEOUT = 240.0
UPTIME = 600.0
KAIROS = "AppData/Local/kairos"
BACKUP = "Sicherung ä.age"

IMPORT_PLUGINS = """
from kairos_core.registry.registry import load_plugins
print([each for each in load_plugins().records if each.state == "failed"])
"""
DOWNLOAD = """
import hashlib, sys, urllib.request as web
print(hashlib.sha256(web.build_opener(web.ProxyHandler({})).open(sys.argv[1]).read()).hexdigest())
"""


async def status(laptop: WindowsLaptop) -> dict:
    return json.loads((await laptop.kairos("status", "--json")).stdout)


async def until_laptop_sees(laptop: WindowsLaptop, roles: dict[str, str]) -> None:
    async def check() -> None:
        nodes = (each for each in (await status(laptop))["machines"] if each["kind"] == "node" and each["alive"])
        if (seen := {each["name"]: each["role"] for each in nodes}) != roles:
            raise LabError(f"the laptop sees {seen}")

    await eventually(check, TIMEOUT)


async def require_started(bridge: Process) -> None:
    if "is running with the peer id" not in bridge.last_lines(1000):
        raise LabError(f"the bridge has not started: {bridge.last_lines(100)}")


async def check_kubeconfig(laptop: WindowsLaptop, node: Agent) -> None:
    laptop.machine.path("/run/kubeconfig").write_text((await laptop.kairos("get-kubeconfig")).stdout)
    kubectl = ("k3s", "kubectl", "--kubeconfig", "/run/kubeconfig", "get", "nodes")
    assert node.name in (await eventually(lambda: laptop.machine.run(*kubectl), TIMEOUT)).stdout


async def check_forward(laptop: WindowsLaptop, node: Agent) -> None:
    content = os.urandom(5_000_000)
    node.machine.path("/run/large").write_bytes(content)
    await node.machine.start(sys.executable, "-m", "http.server", "--directory", "/run", "8000")
    await laptop.start("forward", f"{node.name}:8000", "--listen", "9000")
    received = await eventually(lambda: laptop.python("-c", DOWNLOAD, "http://127.0.0.1:9000/large"), TIMEOUT)
    assert received.stdout.strip() == hashlib.sha256(content).hexdigest()


async def check_dashboard(laptop: WindowsLaptop, node: Agent) -> None:
    url, code = (await laptop.kairos("dashboard", "--no-open")).stdout.strip().split("#code=")
    other = ("setpriv", "--reuid=65534", "curl", "-s", "--noproxy", "*", "--json", "{}", "--oauth2-bearer", code)
    assert "error" in json.loads((await laptop.machine.run(*other, f"{url}api/v1/session")).stdout)
    token = json.loads((await laptop.python("-c", CLIENT, f"{url}api/v1/session", code, "{}")).stdout)["token"]
    peer = (await node.status())["me"]["peer"]
    request = json.dumps({"arguments": {"node": peer}, "dry_run": True})  # the bridge starts a child process
    events = (await laptop.python("-c", CLIENT, f"{url}api/v1/actions/restart", token, request)).stdout
    assert node.name in events
    assert json.loads(re.findall("^data: (.*)", events, re.M)[-1])["exit"] == 0, events


async def check_rollout(laptop: WindowsLaptop, node: Agent) -> None:
    laptop.file("Änderung.yaml").write_text("p2p:\n  loglevel: warning\n")
    await laptop.kairos("apply", "Änderung.yaml", "--yes")
    assert "warning" in node.machine.path("/var/lib/kairos/kairos-apply.yaml").read_text()


async def check_restore(laptop: WindowsLaptop, master: Agent, worker: Agent) -> None:
    await create(master, "kept")
    await eventually(lambda: laptop.kairos("backup", "create"), TIMEOUT)
    await laptop.kairos("backup", "download", "--output", BACKUP)
    await master.machine.power_off()
    await until_laptop_sees(laptop, {worker.name: "worker"})
    restored = await laptop.kairos("restore", BACKUP, "--yes")
    assert f"restored on {worker.name}" in restored.stdout + restored.stderr
    assert "kept" in await names(worker, "namespaces")


async def form(lab: Lab) -> tuple[WindowsLaptop, Agent, Agent]:
    install_engine(lab)
    laptop, network = await WindowsLaptop.set_up(await lab.add("laptop")), Network.new(2, operator=True)
    master, worker = Agent(await lab.add("node-1")), Agent(await lab.add("node-2"))
    for agent, role in ((master, "master"), (worker, "worker")):
        agent.configure(network.cloud_config(role=role))
        await agent.start()
    laptop.file(f"{KAIROS}/config").mkdir(parents=True)
    laptop.file(f"{KAIROS}/config/kairos.yaml").write_text(network.cloud_config())
    await laptop.kairos("operator", "recover", stdin=network.operator_key)
    await until_roles({master: "master", worker: "worker"})
    return laptop, master, worker


async def test_windows_administers_and_restores_a_cluster_and_its_bridge_keeps_running(lab: Lab) -> None:
    laptop, master, worker = await form(lab)
    assert (await laptop.python("-c", IMPORT_PLUGINS)).stdout.strip() == "[]"

    await until_laptop_sees(laptop, {master.name: "master", worker.name: "worker"})  # starts a bridge on demand
    bridge = await laptop.start("bridge")  # and this one replaces it
    await eventually(lambda: require_started(bridge), TIMEOUT)
    await eventually(lambda: laptop.kairos("status", "--api=127.0.0.1:8080"), TIMEOUT)
    started = time.monotonic()
    await check_kubeconfig(laptop, worker)
    await check_forward(laptop, worker)
    await check_dashboard(laptop, worker)
    await check_rollout(laptop, worker)
    await check_restore(laptop, master, worker)

    await asyncio.sleep(started + UPTIME - time.monotonic())
    await until_laptop_sees(laptop, {worker.name: "master"})
    await check_kubeconfig(laptop, worker)
    assert bridge.is_running
    assert "Traceback" not in bridge.last_lines(10_000)


async def test_a_bridge_that_cannot_start_on_windows_names_the_cause(lab: Lab) -> None:
    laptop = await WindowsLaptop.set_up(await lab.add("laptop"))
    laptop.file(f"{KAIROS}/config").mkdir(parents=True)
    laptop.file(f"{KAIROS}/config/kairos.yaml").write_text(Network.new(2).cloud_config(transport={"port": 7400}))
    await laptop.machine.run("busybox", "httpd", "-p", "7400")
    bridge = await laptop.start("bridge")
    assert await bridge.wait(60) == 1
    said = bridge.last_lines(200)
    assert "Traceback" not in said, said
    assert "7400" in said
    assert {file.name for file in laptop.file(f"{KAIROS}/run").glob("bridge-*/*")} <= {"lock"}
