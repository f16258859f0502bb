"""The dashboard says only what it has observed: in Chromium, on the automatic bridge of a user without root."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from kairos_apps.report import Report, State
from kairos_fleet.rollout.health import CRASH_TIMEOUT

from kairos_testing.agents import Agent, Network, install_engine, launch, until
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab
from kairos_testing.laptop import Laptop
from tests.system.browser import DEADLINE, FAILURE, PHONE, STATUS, Operator, open_browser
from tests.system.real_cluster import are_ready

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(900)]

BREAK_K3S = (
    "printf '#!/bin/sh\\necho damaged >&2; exit 1' >/run/bad; chmod +x /run/bad; mount -B /run/bad $(command -v k3s)"
)

SHOP_IS_DOWN = Report(host="shop.kairos", state=State.DOWN)

RECORD_SUMMARIES = """() => {
  const summary = document.querySelector(".summary-text");
  window.summaries = new Set();
  const observer = new MutationObserver(() => summaries.add(summary.innerText));
  observer.observe(summary, { subtree: true, childList: true, attributes: true });
}"""


@dataclass
class Owner:
    """A cluster's owner, with a laptop and its browser."""

    lab: Lab
    laptop: Laptop
    operator: Operator
    network: Network = field(init=False)
    link: str = ""

    async def start_cluster(self, size: int) -> list[Agent]:
        """Start the machines, and sign in. Return the master, and then the workers."""
        self.network = Network.new(size, operator=True)
        agents = await launch([await self.lab.add(f"node-{number + 1}") for number in range(size)], self.network)
        await self.laptop.add_cluster("kairos", self.network, self.network.cloud_config())
        seen = await until(agents, are_ready, DEADLINE, "Kubernetes is ready")
        await self.sign_in()
        roles = {each["me"]["name"]: each["me"]["role"] for each in seen}
        return sorted(agents, key=lambda agent: roles[agent.name])

    async def sign_in(self) -> None:
        self.link = (await self.laptop.sh("kairos dashboard --no-open")).stdout.strip()
        await self.operator.page.goto(self.link)
        await self.operator.page.locator("html[data-link=live]").wait_for()

    async def end_bridge(self) -> None:
        found = await self.laptop.machine.run("pgrep", "-f", "bridge --on-demand")
        await self.laptop.machine.run("kill", "-KILL", found.stdout.strip())

    async def switch_off(self, agent: Agent) -> None:
        await agent.machine.power_off()
        await self.operator.sees(f"^{agent.name}.*offline", "#rows tr")

    async def switch_on(self, agent: Agent) -> None:
        await agent.machine.power_on()
        await agent.start()
        await self.operator.sees(f"^{agent.name}workerready", "#rows tr")


@pytest.fixture
async def owner(lab: Lab, tmp_path: Path) -> AsyncIterator[Owner]:
    install_engine(lab)
    laptop = await Laptop.set_up(await lab.add("laptop"))
    async with open_browser(laptop.machine, tmp_path) as operator:
        yield Owner(lab, laptop, operator)


async def test_a_restart_is_followed_to_its_real_result(owner: Owner) -> None:
    operator = owner.operator
    _, worker = await owner.start_cluster(2)

    await owner.switch_off(worker)
    await operator.plan_restart(worker.name, "Kubernetes")
    await operator.click("Restart")
    await operator.sees(rf"^Waiting.*{worker.name} \(offline\)", STATUS)
    await operator.sees("^waiting$", "#rollout-status")
    await operator.inspect("restart-offline")
    await operator.page.reload()
    await operator.sees(f"Restart {worker.name}: waiting", "#notice")
    await owner.switch_on(worker)
    await operator.sees(f"Restart {worker.name}: finished", "#notice")
    await operator.dismiss_notice()

    await operator.plan_restart(worker.name, "The whole machine")
    await operator.click("Restart")
    await operator.sees("^Did not finish", FAILURE)
    await operator.sees("cannot reboot it", "[aria-label=Output]")
    await operator.inspect("reboot-failed")
    await operator.click("Done", "Abort…")
    await operator.confirm("Abort the rollout", "abort")
    await operator.page.locator("#do-abort").wait_for(state="hidden")
    assert await operator.page.locator(":focus").is_visible()


async def test_a_waiting_reboot_can_be_aborted_and_does_not_finish_by_a_removal(owner: Owner) -> None:
    operator, page = owner.operator, owner.operator.page
    master, worker = await owner.start_cluster(2)
    await owner.switch_off(worker)
    for _ in range(2):
        await operator.plan_restart(worker.name, "The whole machine")
        await operator.click("Restart")
        await operator.sees("^Waiting", STATUS)
        await operator.click("Continue in the background")
    await operator.sees(f"Restart {worker.name}: did not finish", "#notice")  # the second has replaced the first
    await page.set_viewport_size(PHONE)
    assert (await page.locator("#notice").bounding_box())["height"] < PHONE["height"] / 6
    await operator.inspect("two-results", size=PHONE)
    for _ in range(2):
        await page.locator("#notice").get_by_role("button", name="Dismiss").first.click()
    await page.reload()
    await operator.sees("Rollout 'Reboot' waiting", "#activities")
    await operator.plan_restart(master.name, "Kubernetes")
    await operator.sees(f"This cancels the rollout 'Reboot', which still waits for: {worker.name}", "[aria-label=Plan]")
    await operator.click("Cancel")
    await operator.inspect("waiting-reboot")
    await operator.click("Abort…", "Abort the rollout")
    await operator.sees("^Finished", STATUS)
    await operator.click("Done")
    await page.locator("#activities").wait_for(state="hidden")

    await operator.plan_restart(worker.name, "The Kairos agent")
    await operator.click("Restart")
    await operator.sees("^Waiting", STATUS)
    await operator.click("Continue in the background", worker.name)
    await owner.laptop.sh(f"kairos node remove {worker.name} --yes")
    await operator.sees("no longer in the cluster", "#dialog")
    assert await page.locator("#dialog button").all_inner_texts() == ["×"]
    await operator.click("Close")
    await operator.sees(f"Restart {worker.name}: did not finish", "#notice")
    await operator.sees("aborted · 0 of 1 done", "#rollout")

    await page.route("**/apps?details=1", lambda route: route.fulfill(json=[SHOP_IS_DOWN.to_json()]))
    await operator.sees("^Down: shop.kairos$", "#down")
    assert (await page.title()).startswith("! Down: shop.kairos")

    await operator.click("Add a phone")
    await page.get_by_label("May reach").fill("  ")
    assert await page.locator("#dialog input:invalid").count() == 1
    await operator.click("Close")

    await owner.laptop.machine.link.down()
    await operator.sees("^This machine is cut off from the network$")
    for action in ("Restart…", "Remove…"):
        await operator.click(master.name, action)
        await operator.sees(f"the state of {master.name} is unknown. Nothing was done", "#dialog")
        await operator.click("Close")

    await owner.end_bridge()
    await operator.sees("^Out of date", "#session")
    await page.set_viewport_size(PHONE)
    await page.locator("#rows").scroll_into_view_if_needed()
    assert 0 <= (await page.locator("#session").bounding_box())["y"] < PHONE["height"] / 10
    await page.screenshot(path=operator.shots / "stale.png")


async def test_a_restart_with_a_damaged_k3s_is_shown_as_a_failure(owner: Owner) -> None:
    operator = owner.operator
    _, worker = await owner.start_cluster(2)
    await worker.machine.run("sh", "-ec", BREAK_K3S)
    await operator.plan_restart(worker.name, "Kubernetes")
    await operator.click("Restart")
    await operator.page.locator(FAILURE).wait_for(timeout=(CRASH_TIMEOUT + DEADLINE) * 1000)
    await operator.sees("the rollout has halted", "[aria-label=Output]")
    await operator.inspect("restart-failed")


async def test_a_removal_runs_only_the_plan_that_was_shown(owner: Owner) -> None:
    operator = owner.operator
    _, worker = await owner.start_cluster(2)
    await owner.switch_off(worker)
    await operator.click(worker.name, "Remove…")
    await operator.sees("which is offline", "[aria-label=Plan]")
    await owner.switch_on(worker)
    await operator.click("Remove the machine")
    await operator.sees("The plan has changed", "#dialog .warn")
    await operator.sees("This is the plan", STATUS)
    assert "offline" not in await operator.page.inner_text("#dialog")
    await operator.inspect("plan-changed")

    # Only the bridge can notice this change, because the dialog's own text stays the same.
    await owner.laptop.sh(f"kairos vpn peer add tablet --generate-key --via {worker.name}")
    await operator.click("Remove the machine")
    await operator.sees("its guests: tablet", "[aria-label=Plan]")
    await operator.sees("The plan has changed", "#dialog .warn")
    assert (await worker.status())["me"]["state"] == "ready"
    assert await operator.page.locator("#notice p").count() == 0

    await operator.confirm("Remove the machine", "remove")
    await operator.page.locator("#rows").get_by_role("button", name=worker.name).wait_for(state="detached")
    assert await operator.page.locator(":focus").is_visible()


async def test_an_action_stays_visible_and_has_an_unknown_result_when_the_bridge_ends(owner: Owner) -> None:
    operator, page = owner.operator, owner.operator.page
    master, worker = await owner.start_cluster(2)
    await operator.click(worker.name, "Remove…")
    await operator.sees("This is the plan", STATUS)
    await operator.click("Remove the machine", "Continue in the background")
    command = await eventually(lambda: owner.laptop.machine.run("pgrep", "-f", "node remove .* --yes$"), DEADLINE)
    await owner.laptop.machine.run("kill", "-STOP", command.stdout.strip())  # it must not end before the bridge does
    await page.reload()
    await operator.sees(f"Remove {worker.name}: running", "#notice")
    await operator.inspect("running", size=PHONE)

    await operator.click(master.name)
    await owner.end_bridge()
    await owner.laptop.machine.run("kill", "-KILL", command.stdout.strip())
    await operator.sees("^Out of date.*run: kairos dashboard$", "#dialog .banner")
    assert await page.get_by_role("button", name="Logs").is_disabled()
    assert await page.locator("#dialog .machine").evaluate("each => getComputedStyle(each).filter") == "grayscale(1)"
    await operator.inspect("stale-dialog")
    await operator.click("Close")
    await operator.sees(f"Remove {worker.name}: result unknown", "#notice")
    await operator.inspect("result-unknown")

    assert "automatically" not in await page.inner_text(".summary-text")
    await owner.laptop.sh("kairos status")  # starts a bridge on another port
    assert await page.locator("#todo button").all_inner_texts() == ["kairos dashboard"]
    await owner.sign_in()


async def test_a_phone_is_added_without_root_and_keeps_its_name_and_key(owner: Owner) -> None:
    operator, page = owner.operator, owner.operator.page
    [node] = await owner.start_cluster(1)

    async def guests() -> list[str]:
        members = json.loads((await node.machine.run("kairos", "vpn", "peers", "--json")).stdout)
        return sorted(each["name"] for each in members if each["kind"] == "guest")

    await operator.add_phone("phone")
    await page.mouse.click(5, 5)
    await operator.sees("Only this dialog has the key of phone", "#dialog .question")
    await operator.inspect("keep-the-key")
    await operator.click("Keep it open")
    for _ in range(3):
        await page.keyboard.press("Escape")
        await operator.sees("Only this dialog", "#dialog[open] .question")
    assert await page.locator("#dialog img").is_visible()
    await operator.click("The phone has scanned it")

    await operator.sees("^phone ", "#guests button")
    await operator.add_phone("phone-2")
    await operator.click("Close", "Discard the key")
    await page.locator("#dialog img").wait_for(state="detached")
    assert await guests() == ["phone", "phone-2"]

    await operator.click("Add a phone", "Continue")
    await operator.sees("Add phone-3", "#dialog-title")
    await owner.laptop.sh(f"kairos vpn peer add phone-3 --generate-key --via {node.name}")
    await operator.sees("^phone-3 ", "#guests button")
    await operator.click("Create the QR code")
    await operator.sees("Another guest has the name phone-3", "#dialog")


async def test_each_kubeconfig_says_where_it_works_and_a_used_link_says_so(owner: Owner) -> None:
    operator, page = owner.operator, owner.operator.page
    await owner.start_cluster(1)
    await operator.click("Kubeconfig")  # a new bridge gets it only by a signed order
    await operator.sees("only on laptop.*stops ten minutes after its last use", "#dialog .hint")
    await operator.sees("only on a machine that is in the VPN, and only while", "#dialog .hint")
    await operator.inspect("kubeconfig")
    names = []
    for label in ("Save the file", "Save for another machine"):
        async with page.expect_download() as started:
            await operator.click(label)
        names.append((await started.value).suggested_filename)
    assert names == ["kairos-local.kubeconfig", "kairos-direct.kubeconfig"]
    assert await page.locator("#session").is_hidden()

    await page.evaluate("sessionStorage.clear()")  # as in a new tab
    await page.goto("about:blank")
    await page.goto(owner.link)
    await operator.sees("^This link was already used.*kairos dashboard$", "#session")
    await operator.inspect("used-link")
    await operator.click("Kubeconfig")
    await operator.sees("^Sign in first$", "#dialog-title")
    await operator.sees("you are not signed in", "#dialog .banner")
    assert await page.locator("#dialog input").count() == 0
    await owner.sign_in()
    await page.locator("#session").wait_for(state="hidden")


async def test_a_machine_that_waits_for_approval_has_a_button_in_the_notice(owner: Owner) -> None:
    operator = owner.operator
    await owner.start_cluster(1)
    await owner.laptop.sh("kairos rotate --yes")
    await operator.click("Add a machine")
    await launch([await owner.lab.add("new")], owner.network)
    await operator.sees("^new ", "#dialog .pending li")
    await operator.click("Close")
    assert "kairos admit NODE" not in await operator.page.inner_text("#todo")
    await operator.inspect("pending")
    await operator.page.locator("#todo").get_by_role("button", name="Approve…").click()
    await operator.confirm("Approve the machine", "approve")
    await operator.sees("^new", "#rows tr")


async def test_a_laptop_that_is_cut_off_raises_no_alarm_about_the_cluster(owner: Owner) -> None:
    operator, page = owner.operator, owner.operator.page
    await owner.start_cluster(3)
    await operator.sees("^All 3 machines are ready$")
    await operator.take_backup()
    await page.evaluate(RECORD_SUMMARIES)
    await owner.laptop.machine.link.down()
    await operator.sees("^This machine is cut off from the network$")
    assert await page.locator("#todo li").count() == 1
    await operator.inspect("cut-off")
    await owner.laptop.machine.link.up()
    await operator.sees("^All 3 machines are ready$")
    shown = "\n".join(await page.evaluate("[...summaries]"))
    for alarm in ("not answer", "kairos node remove", "kairos restore", "Restore…", "no copy"):
        assert alarm not in shown
