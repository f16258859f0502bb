"""Each action of the dashboard runs to its end on a real k3s, from a laptop without root. kubectl is the judge."""

import asyncio
import json
import shutil

import pytest

from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from kairos_testing.ssh_site import TIMEOUT, erase
from tests.system.browser import FAILURE, STATUS, open_browser
from tests.system.deploy.test_dashboard_clicks import add_machine
from tests.system.deploy.test_real_databases import kubectl, until_nodes
from tests.system.deploy.test_tutorial import diagnosis_on_failure
from tests.system.engines import two_versions

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(3600),
]


async def node_info(site, field):
    nodes = json.loads(await kubectl(site, "get nodes --output=json"))["items"]
    return {each["metadata"]["name"]: each["status"]["nodeInfo"][field] for each in nodes}


async def started_at(machine, unit):
    return (await machine.run("systemctl", "show", "--value", "--property=ExecMainStartTimestamp", unit)).stdout


async def use_the_kubeconfig(site, operator):
    await operator.click("Kubeconfig")
    site.file("saved").write_text(await operator.download())
    await operator.inspect("kubeconfig")
    await operator.click("Close")
    assert (await kubectl(site, "--kubeconfig=saved get nodes")).split().count("Ready") == 3


async def add_and_remove_a_phone(site, operator):
    async def guests():
        listed = await site.machines[0].run("kairos", "vpn", "peers", "--json")
        return [each["name"] for each in json.loads(listed.stdout) if each["kind"] == "guest"]

    await operator.add_phone("phone")
    await operator.inspect("phone")
    await operator.click("The phone has scanned it")
    await operator.dismiss_notice()
    await operator.sees("^phone ", "#guests button")
    assert await guests() == ["phone"]
    await operator.page.locator("#guests button").click()
    await operator.confirm("Remove it", "remove-phone")
    await operator.page.locator("#guest-box").wait_for(state="hidden")
    assert await guests() == []


async def upgrade_with_a_pause(site, operator, version):
    await operator.click("Upgrade…")
    await operator.page.get_by_label("New version").fill(version)
    await operator.page.get_by_label("Mirror").fill(f"{site.home}/mirror/{version}")
    await operator.click("Show the plan")
    await operator.sees("This is the plan", STATUS)
    await operator.inspect("upgrade-plan")
    await operator.click("Start the upgrade", "Continue in the background", "Pause…")
    await operator.confirm("Pause the rollout", "pause")
    await operator.sees("^paused$", "#rollout-status")
    await operator.sees("Upgrade Kubernetes .*: did not finish", "#notice")
    await operator.inspect("paused")
    assert set((await node_info(site, "kubeletVersion")).values()) != {version}

    await operator.dismiss_notice()
    await operator.click("Resume…")
    await operator.confirm("Resume the rollout", "resume")
    assert set((await node_info(site, "kubeletVersion")).values()) == {version}
    await operator.sees("complete · 3 of 3 done", "#rollout")
    await operator.inspect("upgraded")
    await operator.page.locator("#rollout").get_by_role("button", name="Dismiss").click()


async def restart(operator, worker, target, unit):
    before = await started_at(worker, unit)
    await operator.plan_restart(worker.name, target)
    await operator.confirm("Restart", f"restart-{unit}")
    assert await started_at(worker, unit) != before


async def reboot_without_return(operator, worker):
    async def is_down():
        if worker.path("/run").exists():
            raise LabError(f"{worker.name} still runs")

    await operator.plan_restart(worker.name, "The whole machine")
    await operator.click("Restart")
    await eventually(is_down, TIMEOUT)
    await worker.power_off()
    await operator.sees(f"{worker.name}.*offline", "#rows tr")
    await operator.sees("^Running", STATUS)
    await operator.inspect("reboot-away")
    await operator.click("Continue in the background", "Abort…")
    await operator.confirm("Abort the rollout", "abort")
    await operator.sees(f"Restart {worker.name}: did not finish", "#notice")
    await operator.click("Show the output")
    await operator.sees("^Did not finish", FAILURE)
    await operator.inspect("reboot-aborted")
    await operator.click("Done")


async def replace(site, operator, worker, distribution):
    await kubectl(site, f"label node {worker.name} disk=ssd")
    await erase(worker)
    await site.sh(f"ssh-keygen -R {worker.ipv4}")
    site.machines.remove(worker)
    await site.adopt(worker)
    await distribution.install(worker)
    shutil.copy(site.machines[0].path("/etc/kairos/lab.yaml"), worker.path("/etc/kairos/lab.yaml"))
    await add_machine(operator, worker.name)
    await operator.sees(r"kairos node replace \w{8} --with \w{8}", "#todo")
    await operator.sees(f"^{worker.name} .*workerready", "#rows tr")  # until then, the plan changes
    await operator.page.locator("#rows tr").filter(has_text="offline").get_by_role("button", name=worker.name).click()
    await operator.click("Replace…")
    await operator.confirm("Replace the machine", "replace")
    await until_nodes(site, masters=1, workers=2)
    assert await kubectl(site, "get nodes --selector=disk=ssd --output=name") == f"node/{worker.name}\n"
    await operator.sees("^All 3 machines are ready$")
    await operator.inspect("replaced")


async def restore(site, operator, master):
    await kubectl(site, "create namespace saved")
    await operator.take_backup()
    await master.power_off()
    await operator.click("Restore…")
    await operator.confirm("Restore the cluster", "restore")
    assert await kubectl(site, "get namespace saved --output=name") == "namespace/saved\n"
    await operator.inspect("restored")


async def remove_and_approve(site, operator, worker):
    await operator.click(worker.name, "Set role…")
    await operator.page.get_by_role("combobox").select_option("none")
    await operator.click("Continue")
    await operator.confirm("Change the role", "role")
    await until_nodes(site, masters=1, workers=1)

    await operator.remove(worker.name)
    await site.sh("kairos rotate --yes")  # a new machine now needs an approval
    await worker.run("kairos", "join", timeout=TIMEOUT)
    await operator.page.locator("#todo").get_by_role("button", name="Approve…").click()
    await operator.confirm("Approve the machine", "approve")
    await until_nodes(site, masters=1, workers=2)
    await operator.sees("^All 3 machines are ready$")
    await operator.inspect("approved")


async def test_each_action_of_the_dashboard_has_the_result_that_it_shows(site, tmp_path):
    older, newer = await two_versions()
    if newer.engine != "k3s":
        pytest.skip("not run: the units and the release's directory are those of k3s")
    await asyncio.to_thread(shutil.copytree, newer.directory, site.mirror / newer.version)
    await site.deploy_cluster(real=True, distribution=older)

    async with diagnosis_on_failure(site), open_browser(site.laptop, tmp_path) as operator:
        operator.page.set_default_timeout(TIMEOUT * 1000)
        await operator.page.goto(await site.dashboard_link())
        await add_machine(operator, "node-3")
        [master], [worker, other] = await until_nodes(site, masters=1, workers=2)
        await operator.read_logs(worker.name, "worker", "kubelet")
        await use_the_kubeconfig(site, operator)
        await add_and_remove_a_phone(site, operator)

        await upgrade_with_a_pause(site, operator, newer.version)
        await restart(operator, worker, "The Kairos agent", "kairos")
        await restart(operator, worker, "Kubernetes", "k3s-agent")
        await reboot_without_return(operator, worker)
        await replace(site, operator, worker, newer)

        await remove_and_approve(site, operator, other)
        await operator.click(other.name, "Revoke…")
        await operator.confirm("Revoke the machine", "revoke")
        await until_nodes(site, masters=1, workers=1)
        await restore(site, operator, master)
