"""An administrator's tasks in the dashboard, by clicks in Chromium, with real agents and the fake k3s."""

from __future__ import annotations

import re
import signal
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from kairos_testing.agents import CONFIG, Agent, Network, install_engine, launch, until
from kairos_testing.lab import Lab, Machine
from tests.system.browser import DEADLINE, FAILURE, PHONE, URL, Operator, open_browser

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

KEY_FILE = "/etc/kairos/operator.key"
NAS = "/var/lib/nas"


@pytest.fixture
def network() -> Network:
    return Network.new(3, operator=True)


@pytest.fixture
async def operator(lab: Lab, network: Network, tmp_path: Path) -> AsyncIterator[Operator]:
    """A browser that is signed in to a bridge with the operator key."""
    install_engine(lab)
    laptop = await lab.add("laptop")
    Agent(laptop).configure(network.cloud_config(dns=True))
    laptop.path(KEY_FILE).write_text(network.operator_key)
    async with open_browser(laptop, tmp_path) as operator:
        await operator.start("kairos", "bridge", "--config", CONFIG, KAIROS_OPERATOR_KEY=KEY_FILE)
        link = await laptop.run("kairos", "dashboard", "--no-open")
        await operator.page.goto(re.search(r"http://\S+", link.stdout)[0])
        yield operator


async def roles(operator: Operator) -> dict[str, str]:
    """Return the name of one machine for each role."""
    return {each["role"]: each["name"] for each in (await operator.ask("status"))["machines"] if each["role"]}


async def show_outside_copy(operator: Operator, node: Machine) -> None:
    node.path(NAS).mkdir()
    command = ("kairos", "backup", "mirror", NAS, "--node", node.name, "--config", CONFIG, "--yes")
    await operator.laptop.run(*command, env={"KAIROS_OPERATOR_KEY": KEY_FILE}, timeout=DEADLINE)
    await operator.sees(f"outside copy: .* ago in {NAS}", "#backup-summary")
    await operator.inspect("outside-copy")


async def test_an_administrator_reads_logs_backs_up_restarts_and_removes_a_machine(
    lab: Lab, network: Network, operator: Operator
) -> None:
    await launch([await lab.add("node-1")], network)
    await operator.sees("1 of 3 nodes", "#rows")
    await operator.sees("Machines1/3needed to start", "#layers")
    await operator.sees("1of 3 online", "#diagram")
    await operator.sees("3 machines are needed", "#todo")
    assert re.findall(r"\d+/\d+", await operator.page.inner_text("#layers")) == ["1/3"]
    assert operator.page.url == URL, "the sign-in code does not stay in the address bar"
    await operator.inspect("forming")

    await launch([await lab.add("node-2"), await lab.add("node-3")], network)
    await operator.sees("^All 3 machines are ready$")
    worker = (await roles(operator))["worker"]
    await operator.read_logs(worker, "worker", "k3s")
    await operator.take_backup()
    await operator.follow_restart(worker)
    await operator.remove(worker)
    await operator.sees("^All 2 machines are ready$")


@pytest.mark.thorough
async def test_with_the_master_dead_the_dashboard_uses_the_words_of_kairos_status_and_restores(
    lab: Lab, network: Network, operator: Operator
) -> None:
    nodes = {f"node-{number}": await lab.add(f"node-{number}") for number in (1, 2, 3)}
    await launch(list(nodes.values()), network)
    await operator.sees("^All 3 machines are ready$")
    await operator.take_backup()
    await show_outside_copy(operator, nodes["node-1"])
    offered = operator.page.locator(":is(#do-restore, #do-upgrade, #do-backup):visible")
    await operator.page.locator("#do-upgrade").wait_for()
    assert await offered.all_inner_texts() == ["Upgrade…", "Back up now"]

    master = (await roles(operator))["master"]
    await nodes[master].power_off()
    await operator.sees(f"^{master}masteroffline", "#rows tr")
    await until([Agent(operator.laptop)], workers_have_noticed, DEADLINE, "the workers notice the loss")
    table = (await operator.laptop.run("kairos", "status", check=False)).stdout
    for name in nodes:
        role, state = ("master", "offline") if name == master else ("worker", "no-master")
        await operator.sees(f"^{name}{role}{state}", "#rows tr")
        assert re.search(rf"^{name} +{role} +{state} ", table, re.MULTILINE)
    assert await offered.all_inner_texts() == ["Restore…"]
    await operator.inspect("master-dead-phone", "dark", PHONE)
    await operator.inspect("master-dead")

    await operator.click("Restore…")
    await operator.sees("This restores the backup", "[aria-label=Plan]")
    assert (await operator.ask("status"))["generation"] == 1
    assert "The cluster is restored" in await operator.confirm("Restore the cluster", "restore")
    await operator.page.locator("#do-backup").wait_for()
    assert not await operator.page.locator("#do-restore").is_visible()


@pytest.mark.thorough
async def test_an_administrator_replaces_a_machine_with_its_namesake(
    lab: Lab, network: Network, operator: Operator
) -> None:
    nodes = {f"node-{number}": await lab.add(f"node-{number}") for number in (1, 2, 3)}
    await launch(list(nodes.values()), network)
    await operator.sees("^All 3 machines are ready$")
    worker, blank = (await roles(operator))["worker"], Agent(await lab.add("blank"))
    await nodes[worker].power_off()
    blank.configure(f"{network.cloud_config()}\nhostname: {worker}\n")
    await blank.start()
    await operator.sees(r"kairos node replace \w{8} --with \w{8}", "#todo")
    await operator.sees(f"^{worker} .*workerready", "#rows tr")  # until then, the plan changes
    await operator.page.locator("#rows tr").filter(has_text="offline").get_by_role("button", name=worker).click()
    await operator.inspect("namesake")
    await operator.click("Replace…")
    assert "is replaced" in await operator.confirm("Replace the machine", "replace")
    await operator.sees("^All 3 machines are ready$")


def workers_have_noticed(seen: list[dict]) -> bool:
    return all(each["engine"] == "starting" for each in seen[0]["machines"] if each["role"] == "worker")


@pytest.mark.thorough
async def test_an_administrator_controls_rollouts_and_sees_why_an_action_fails(
    lab: Lab, network: Network, operator: Operator
) -> None:
    nodes = [await lab.add(f"node-{number}") for number in (1, 2, 3)]
    agents = {agent.name: agent for agent in await launch(nodes, network)}
    await operator.sees("^All 3 machines are ready$")
    await operator.take_backup()
    master, worker = map((await roles(operator)).get, ("master", "worker"))
    await pause_and_resume(operator, agents[master], list(agents))
    await abort_a_halted_rollout(operator, worker)

    await operator.click("Upgrade…")
    await operator.page.get_by_label("New version").fill("v1.99.0+k3s1")
    await operator.page.get_by_label("Mirror").fill("/no such directory")
    await operator.inspect("upgrade", size=PHONE)
    await operator.click("Show the plan")
    await operator.sees("Nothing was changed", FAILURE)
    await operator.sees("Error", "[aria-label=Plan]")
    assert await operator.page.locator("#dialog .buttons button:visible").all_inner_texts() == ["Cancel"]
    await operator.inspect("upgrade-refused")

    await operator.click("Cancel")
    await operator.add_phone("phone")
    await operator.click("The phone has scanned it")
    await operator.dismiss_notice()
    await operator.page.locator("#guests button").click()
    await operator.confirm("Remove it", "remove-phone")
    await operator.page.locator("#guest-box").wait_for(state="hidden")

    await operator.click(worker, "Revoke…", "Revoke the machine")
    await operator.sees("kairos revoke", "[aria-label=Output]")
    await operator.page.keyboard.press("Escape")
    await operator.sees(f"Revoke {worker}: finished", "#notice p")
    await operator.inspect("notice", size=PHONE)
    await operator.click("Show the output")
    await operator.sees(worker, "[aria-label=Output]")


async def pause_and_resume(operator: Operator, master: Agent, names: list[str]) -> None:
    await start_restart(operator, *names)
    await master.stop(signal.SIGKILL)  # without a master, the rollout cannot end before the pause
    await operator.click("Pause…")
    await operator.confirm("Pause the rollout", "pause")
    await master.start()
    await operator.sees("^paused$", "#rollout-status")
    await operator.click("Resume…")
    await operator.confirm("Resume the rollout", "resume")
    await operator.sees("complete · 3 of 3 done", "#rollout")


async def abort_a_halted_rollout(operator: Operator, worker: str) -> None:
    await operator.click(worker, "Set role…")
    await operator.page.get_by_role("combobox").select_option("none")
    await operator.click("Continue")
    await operator.confirm("Change the role", "role")
    await operator.sees(f"^{worker}noneonline", "#rows tr")
    await start_restart(operator, worker)
    await operator.sees("Kubernetes is not installed on the machine", "#rollout-message")
    await operator.inspect("halted")
    await operator.click("Abort…")
    await operator.confirm("Abort the rollout", "abort")
    await operator.sees("^aborted$", "#rollout-status")


async def start_restart(operator: Operator, *names: str) -> None:
    command = ("kairos", "restart", "--engine", "--yes", "--no-wait", *names)
    await operator.laptop.run(*command, env={"KAIROS_OPERATOR_KEY": KEY_FILE}, timeout=DEADLINE)


@pytest.mark.thorough
async def test_the_dashboard_lists_routes_exit_nodes_and_names(lab: Lab, network: Network, operator: Operator) -> None:
    vpn = {"routes": ["192.168.50.0/24"], "forward": True, "exit_node": True}
    await launch([await lab.add("node-1")], network, vpn=vpn, dns=True)
    await operator.sees("^192.168.50.0/24 via node-1$", "#routes")
    await operator.sees("^node-1", "#exit-nodes")
    await operator.sees("node-1.kairos 10.1.", "#names")
    await operator.inspect("network")
