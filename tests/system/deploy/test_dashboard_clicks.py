"""An administrator's tasks in the dashboard, by clicks in Chromium, on a real Kubernetes cluster."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from kairos_testing.kubernetes.distribution import OLDER, VERSION, fetch_older_kubernetes
from tests.system.browser import Operator, open_browser

pytestmark = [pytest.mark.system, pytest.mark.kubernetes, pytest.mark.thorough, pytest.mark.timeout(2400)]

TIMEOUT = 600.0
README_PICTURE = {"width": 1280, "height": 810}


async def test_an_administrator_adds_restarts_and_removes_a_real_kubernetes_node(site, tmp_path: Path) -> None:
    async def nodes() -> list[str]:
        return (await site.sh("kubectl get nodes -o name")).stdout.replace("node/", "").split()

    await site.deploy_cluster(real=True)
    async with open_browser(site.laptop, tmp_path) as operator:
        operator.page.set_default_timeout(TIMEOUT * 1000)
        await operator.page.goto(await site.dashboard_link())
        await add_machine(operator, "pi@10.0.0.13")
        await operator.sees("^All 3 machines are ready$")
        assert await nodes() == ["node-1", "node-2", "node-3"]

        await operator.click("node-3")
        await operator.sees(r"Pods[1-9].*Kubernetes v1\.\d+.*Ready: True", "#dialog")
        await operator.click("Close")
        await operator.read_logs("node-3", "worker", "kubelet")
        await operator.take_backup()
        await operator.follow_restart("node-3")
        await take_pictures(operator)
        await operator.remove("node-3")
        assert await nodes() == ["node-1", "node-2"]


async def test_an_administrator_upgrades_a_real_kubernetes_cluster(site, tmp_path: Path) -> None:
    distribution, release = await asyncio.to_thread(fetch_older_kubernetes), f"{site.home}/release"
    programs = [str(distribution.prefix / "bin" / name) for name in ("kubeadm", "kubelet", "kubectl")]
    await site.laptop.run("install", "-D", "-t", release, *programs, timeout=TIMEOUT)
    await site.deploy_cluster(real=True, distribution=distribution)
    async with open_browser(site.laptop, tmp_path) as operator:
        operator.page.set_default_timeout(TIMEOUT * 1000)
        await operator.page.goto(await site.dashboard_link())
        await operator.sees(f"(v{OLDER}.*){{2}}", "#rows")
        await operator.click("Upgrade…")
        await operator.page.get_by_label("New version").fill(VERSION)
        await operator.page.get_by_label("Mirror").fill(release)
        await operator.click("Show the plan")
        await operator.confirm("Start the upgrade", "upgrade")
        await operator.sees("1 of 2 done", "#rollout")
        await operator.inspect("upgrade-rollout")
        await operator.sees("complete · 2 of 2 done", "#rollout")
        await operator.sees(f"(v{VERSION}.*){{2}}", "#rows")
    assert (await site.sh("kubectl get nodes")).stdout.count(f"v{VERSION}") == 2


async def add_machine(operator: Operator, host: str) -> None:
    await operator.click("Add a machine")
    await operator.page.get_by_label("SSH address").fill(host)
    await operator.inspect("add-machine")
    await operator.click("Continue")
    await operator.confirm("Add the machine", "add-machine")


async def take_pictures(operator: Operator) -> None:
    await operator.sees("^All 3 machines are ready$")
    await operator.inspect_variants("3-machines")
    await operator.page.set_viewport_size(README_PICTURE)
    await operator.page.evaluate("scrollTo(0, 0)")
    await asyncio.sleep(15)  # the CPU column then no longer shows the load of the checks above
    picture = await operator.page.screenshot(path=operator.shots / "dashboard.png", animations="disabled")
    assert len(picture) < 120_000, "the README's picture must stay small"
