"""Tasks in the dashboard, by clicks in Chromium, on a laptop without root after `kairos deploy`."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest

from kairos_testing.kubernetes.distribution import OLDER, VERSION, fetch_older_kubernetes
from kairos_testing.volumes import add_fake_volume
from tests.system.browser import PHONE, Operator, open_browser

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(2400)]

TIMEOUT = 600.0
VOLUME = "/var/lib/rancher/k3s/storage/db"
README_PICTURE = {"width": 1280, "height": 810}

# `kairos deploy` refuses a state directory in memory, so this runs afterwards.
OWN_DISK = """
systemctl stop kairos
systemctl kill --signal=KILL kairos  # the VPN outlives the agent, and has its socket in that directory
cp -a /var/lib/kairos /run/state
mount -t tmpfs -o size=4g,mode=0700 tmpfs /var/lib/kairos
cp -a /run/state/. /var/lib/kairos
systemctl start kairos
"""
FILL_DISK = "mount -o remount,size=32m /var/lib/kairos; cat /dev/zero >/var/lib/kairos/filler || true"
FREE_DISK = "rm /var/lib/kairos/filler; mount -o remount,size=4g /var/lib/kairos"


@pytest.mark.kubernetes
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


@pytest.mark.kubernetes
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
        await operator.sees("complete · 2 of 2 done", "#rollout")
        await operator.sees(f"(v{VERSION}.*){{2}}", "#rows")
    assert (await site.sh("kubectl get nodes")).stdout.count(f"v{VERSION}") == 2


async def test_the_dashboard_shows_a_workers_full_disk_and_what_its_removal_loses(site, tmp_path: Path) -> None:
    await site.deploy_cluster(real=False)
    machines = {machine.name: machine for machine in site.machines}
    status = json.loads((await site.sh("kairos status --json")).stdout)
    names = {each["role"]: each["name"] for each in status["machines"]}
    master = names["master"]
    worker = names["worker"]
    await machines[worker].run("sh", "-ec", OWN_DISK, timeout=TIMEOUT)
    machines[worker].path(VOLUME).mkdir(parents=True)
    await add_fake_volume(machines[master], "db", worker, VOLUME)
    await site.sh(f"kairos get-kubeconfig --user alice --server https://{worker}:6443")
    await site.sh(f"echo 'p2p: {{images: {{quota_mb: 4321}}}}' >own.yaml; kairos apply own.yaml --node {worker} --yes")

    async with open_browser(site.laptop, tmp_path) as operator:
        await operator.page.goto(await site.dashboard_link())
        await operator.sees("^All 2 machines are ready$")
        await machines[worker].run("sh", "-ec", FILL_DISK)
        await operator.sees(f"^{worker} reports: the disk /var/lib/kairos of {worker} is nearly full$")
        await operator.sees(f"kairos doctor {worker}", "#todo")
        await operator.inspect("full-disk")
        await operator.inspect("full-disk-phone", "dark", PHONE)
        await machines[worker].run("sh", "-ec", FREE_DISK)
        await operator.sees("^All 2 machines are ready$")

        await operator.page.set_viewport_size(PHONE)  # too small for the plan
        await operator.click(worker, "Remove…")
        await operator.sees("This is the plan", "#dialog .status")
        log = operator.page.get_by_role("log")
        assert await log.evaluate("log => [log.scrollHeight > log.clientHeight, log.scrollTop]") == [True, 0]
        await operator.inspect("removal-losses-phone", "dark", PHONE)
        await operator.inspect("removal-losses")
        plan = await log.inner_text()
        for loss in ("default/db", "--user alice", "p2p.images.quota_mb", f"kairos.yaml and the file of {master}"):
            assert loss in plan, plan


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
