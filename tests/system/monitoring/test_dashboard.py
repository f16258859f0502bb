"""The dashboard's states in Chromium, on a lab machine. `test_dashboard_tasks.py` tests its actions."""

from __future__ import annotations

import json
import os
import re
import signal
import sys
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest
from kairos_apps.report import Report, State

from kairos_app.builtin.dashboard.overview import overview
from kairos_app.health.summary import MachineState
from kairos_core import Finding, Role, Severity
from kairos_core.model import Command, Remedy
from kairos_testing.agents import CONFIG, Agent, Network, install_engine, launch
from kairos_testing.control import FakeControl, fake_machine
from kairos_testing.lab import Lab, Machine
from kairos_testing.lab.process import Process
from tests.system.browser import DEADLINE, PHONE, TOKEN, URL, Operator, open_browser

pytestmark = [pytest.mark.system, pytest.mark.timeout(600)]

LONG_NAME = "warehouse-hamburg-rack-b-worker-{}"
AS_NOBODY = ("unshare", "--mount", "sh", str(Path(__file__).parents[1] / "as_nobody.sh"), "true", sys.base_prefix)


@pytest.fixture
async def operator(lab: Lab, tmp_path: Path) -> AsyncIterator[Operator]:
    install_engine(lab)
    async with open_browser(await lab.add("laptop"), tmp_path) as operator:
        yield operator


@pytest.mark.thorough
async def test_the_dashboard_shows_and_manages_a_cluster_of_five_machines(lab: Lab, operator: Operator) -> None:
    network, nodes = Network.new(5), {f"node-{n}": await lab.add(f"node-{n}") for n in range(1, 6)}
    bridge = await operator.start("kairos", "bridge", KAIROS_TOKEN=network.token)
    await watch_it_form(operator, network, list(nodes.values()))
    machines = [each for each in (await operator.ask("status"))["machines"] if each["kind"] == "node"]
    dark, idle, leaver, _ = (nodes[each["name"]] for each in machines if each["role"] == "worker")
    await download_the_kubeconfig(operator)
    phone = await lab.add("phone")
    await admit(operator, phone)

    await bridge.kill(signal.SIGTERM)
    await operator.sees("^Kairos on laptop does not answer$")
    await operator.inspect("07-agent-gone")
    for machine in machines:
        await phone.run("ping", "-n", "-c1", "-w25", machine["address"])
    print(f"the phone pings all {len(machines)} machines, although the bridge has ended")
    await operator.start("kairos", "bridge", KAIROS_TOKEN=network.token)
    await operator.sees("^All 5 machines are ready$")

    await operator.sees("Tunnels5/5", "#layers")
    await remove_the_phone_with_the_new_token(operator)
    await cut_the_power(operator, dark)
    await take_out(operator, idle, leaver)
    await operator.laptop.link.down()
    await operator.sees("^This machine is cut off from the network$")
    await operator.inspect("10-cut-off", "dark")


async def watch_it_form(operator: Operator, network: Network, nodes: list[Machine]) -> None:
    requests: list[str] = []
    await operator.page.emulate_media(reduced_motion="no-preference")
    operator.page.on("request", lambda request: requests.append(request.url))
    await operator.page.goto(f"{URL}#token={operator.token}")
    await operator.sees("^No machine has joined the network yet$")
    assert operator.page.url == URL, "the token does not stay in the address bar"
    assert await operator.page.locator("#todo button").all_inner_texts() == ["kairos start"]
    await operator.inspect("01-empty")
    await launch(nodes[:2], network)
    await operator.sees("5 machines are needed to elect the first master, and 2 are online", "#todo")
    await operator.sees("2 of 5 nodes", "#rows")  # the bridge has only the token, whose quorum is 3
    await operator.sees("Machines2/5", "#layers")
    await operator.inspect("02-forming", "dark")
    await launch(nodes[2:], network)
    await operator.sees("^All 5 machines are ready$")
    await operator.sees("Tunnels5/5", "#layers")
    await operator.inspect("03-well-phone", "dark", PHONE)
    await operator.inspect("04-well")
    assert all(url.startswith(URL) for url in requests)
    await operator.page.reload()
    await operator.sees("runs Kubernetes", "#events")


async def download_the_kubeconfig(operator: Operator) -> None:
    expected = (await operator.laptop.run("kairos", "get-kubeconfig")).stdout
    for key in ("Tab", "Tab", "Enter"):
        await operator.page.keyboard.press(key)
    assert await operator.download() == expected
    print("the downloaded kubeconfig is that of `kairos get-kubeconfig`")
    await operator.page.keyboard.press("Escape")


async def admit(operator: Operator, phone: Machine) -> None:
    await operator.click("Add a phone")
    await operator.sees("Admitted by", "#dialog")
    await operator.inspect("05-add-a-phone", "dark", PHONE)
    await operator.click("Continue", "Create the QR code")
    await scan(operator, phone)


async def scan(operator: Operator, phone: Machine) -> str:
    await operator.sees("phone may join", "#dialog")
    scanned = await phone.run(
        "zbarimg", "-q", "--raw", "-Sdisable", "-Sqr.enable", str(await operator.inspect("06-qr"))
    )
    assert scanned.stdout.split() == re.sub(r"(?m)^#.*", "", await operator.download()).split()
    await operator.click("Close")
    await operator.page.locator("#dialog img").wait_for(state="detached")
    phone.path("/etc/phone.conf").write_text(re.sub(r"DNS = .*\n", "", scanned.stdout))  # the lab has no resolvconf
    wg_quick = await phone.start("wg-quick", "up", "/etc/phone.conf")  # by wireguard-go, where the kernel has none
    assert await wg_quick.wait(DEADLINE) == 0, wg_quick.last_lines()
    print("wg-quick takes the scanned code:", re.findall(r"\[#\] (.*wireguard.*)", wg_quick.last_lines(50))[-1])
    return scanned.stdout


async def remove_the_phone_with_the_new_token(operator: Operator) -> None:
    await operator.sees("You are not signed in", "#session")
    await operator.page.locator("#guests button").click()
    await operator.click("Remove it")
    await operator.sees("That token is wrong or outdated", "#dialog")
    await operator.enter_token(operator.token)
    await operator.page.locator("#dialog").wait_for(state="hidden")
    await operator.page.locator("#guest-box").wait_for(state="hidden")


async def cut_the_power(operator: Operator, machine: Machine) -> None:
    await machine.power_off()
    await operator.sees(f"^{machine.name} does not answer$")
    await operator.sees(f"kairos node remove {machine.name}", "#todo")
    await operator.sees(f"^{machine.name}.*offlinesince", "#rows tr:first-child")
    assert await operator.page.title() == f"! {machine.name} does not answer · kairos"
    await operator.inspect("08-silent", "dark")
    await operator.page.locator("#todo button").first.click()
    copied = await operator.page.evaluate("navigator.clipboard.readText()")
    assert copied.startswith(f"kairos node remove {machine.name}")
    for verdict in ((await operator.ask("status"))["verdict"], (await operator.ask("doctor"))[0]):
        assert verdict["message"].startswith(f"{machine.name} does not answer")
        assert verdict["remedy"].endswith(copied)


async def take_out(operator: Operator, idle: Machine, leaver: Machine) -> None:
    await operator.click(idle.name, "Set role…")
    await operator.page.get_by_role("combobox").select_option("none")
    await operator.inspect("09-machine")
    await operator.click("Continue", "Change the role")
    await operator.sees(f"^{idle.name}noneonline", "#rows tr")
    await operator.click(leaver.name, "Remove…", "Remove the machine")
    await operator.sees(f"{leaver.name} has left", "#events")
    await leaver.run("sh", "-c", "until [ -e /var/lib/kairos/left ]; do sleep 0.2; done")


@pytest.mark.thorough
async def test_the_dashboard_renders_300_malicious_machine_names_safely(operator: Operator) -> None:
    page, crowd = (
        operator.page,
        await operator.start(sys.executable, str(Path(__file__).with_name("large_network_api.py"))),
    )
    asked: list[list[str]] = []

    async def answer_usage(route) -> None:
        asked.append(route.request.url.partition("peers=")[2].split(","))
        usage = {"cpu": 0.07, "memory_used": 3e9, "memory_total": 8e9, "receive_rate": 9e4, "send_rate": 3e4}
        await route.fulfill(json=dict.fromkeys(asked[-1], usage))

    await page.route("**/api/v1/usage?*", answer_usage)
    await page.goto(URL)
    await operator.sees("^All 300 machines are ready$")
    await operator.sees(r"v1\.33\.4\+k3s17%38%120 kB/s", "#rows tr:last-child")
    assert {len(peers) for peers in asked} == {20}, "only the machines in the table are asked for their usage"
    await operator.sees(r"102\d\d entries", "#facts")
    await operator.sees("<img src=x", "#rows")
    await operator.inspect_variants("300-machines")
    await page.keyboard.press("/")
    await page.keyboard.type("twin")
    assert len(set(await page.locator("#rows .link").all_inner_texts())) == 2
    await page.get_by_label("Find a machine").fill("10.1.1.10")
    await operator.sees("^z\ufffd\\[2J\ufffdlong", "#rows tr")
    await operator.inspect("12-hostile-phone", size=PHONE)
    assert await page.locator("img").count() == 0
    await page.get_by_label("Find a machine").fill("")

    os.kill(await crowd.pid(), signal.SIGUSR1)
    await operator.sees("First check what the unreachable machines share", "#todo")
    await operator.inspect("13-300-rack-off", "dark")
    await stays_flat(operator, crowd)


FIRST_EVENT = """
from http.client import HTTPConnection
agent = HTTPConnection("127.0.0.1", 8080)
agent.request("GET", "/api/v1/overview")
print(next(line[6:].decode() for line in agent.getresponse() if line.startswith(b"data: ")))
"""

REPLAY = """([whole, count]) => new Promise((done) => {
  const real = fetch, machines = Object.values(whole.machines).slice(0, 5), encoder = new TextEncoder();
  let sent = 0;
  const next = () => sent === 0 ? { ...whole, machines: {} } : {
    history: [{ at: sent, verdict: "ok", message: `event ${sent}` }],
    machines: { [`p${sent - 5}`]: null, [`p${sent}`]: { ...machines[sent % 5], peer: `p${sent}` } },
  };
  const replay = () => new Response(new ReadableStream({ pull(stream) {
    stream.enqueue(encoder.encode(`data: ${JSON.stringify(next())}\\n\\n`));
    if (++sent > count) { window.fetch = real; stream.close(); done(); }
  } }));
  window.fetch = async (url, options) => url.endsWith("/overview") ? replay() : real(url, options);
})"""
"""Replaces the dashboard's next event stream with one in which machines join and leave at full speed."""


async def stays_flat(operator: Operator, crowd: Process) -> None:
    """Let the agent hang, then replay a day with a change every 30 seconds."""
    page = operator.page
    stream = await operator.laptop.run(sys.executable, "-c", FIRST_EVENT)
    os.kill(await crowd.pid(), signal.SIGUSR2)
    await operator.sees("^Kairos on laptop does not answer$")
    await crowd.kill()
    tools, sizes = await page.context.new_cdp_session(page), []
    for count in (300, 2880):
        await page.evaluate(REPLAY, [json.loads(stream.stdout), count])
        await operator.sees(f"event {count}$", "#events")
        await page.screenshot()  # the last frame holds on to its nodes
        await tools.send("HeapProfiler.collectGarbage")
        heap, dom = await tools.send("Runtime.getHeapUsage"), await tools.send("Memory.getDOMCounters")
        sizes.append((heap["usedSize"], dom["nodes"]))
    print(f"bytes of heap and nodes, before and after a day's changes: {sizes}")
    assert sizes[1][0] < sizes[0][0] + 500_000
    assert sizes[1][1] < sizes[0][1] + 500


@pytest.mark.thorough
async def test_without_a_sign_in_the_dashboard_shows_commands_that_work(lab: Lab, operator: Operator) -> None:
    laptop, page, agent = operator.laptop, operator.page, Agent(await lab.add("node-1"))
    key = {"KAIROS_OPERATOR_KEY": "/var/lib/kairos/operator.key"}

    async def run_the_command() -> None:
        await laptop.run(
            "sh", "-c", await page.locator("#dialog .command").first.inner_text(), env=key, timeout=DEADLINE
        )

    config = await laptop.run("kairos", "create-config", "--nodes", "1", env=key)
    for each in (agent, Agent(laptop)):
        each.configure(config.stdout)
    await agent.start()
    await operator.start("kairos", "bridge", "--config", CONFIG, "--api", "0.0.0.0:8080", **key)
    await page.goto(URL)
    await operator.sees("^This page needs the API token$")  # beyond loopback, reading needs it too
    await operator.inspect("14-locked")
    await operator.click("Enter the token")
    assert await page.locator("#dialog .command").first.inner_text() == f"sudo cat {TOKEN}"
    await operator.enter_token(operator.token)
    await operator.sees("^The only machine is ready$")
    await operator.sees("Tunnels1/1", "#layers")

    await operator.click("Add a phone", "Continue", "Show the code")
    await operator.sees("not admitted yet", "#dialog")
    await run_the_command()
    await operator.click("Show the code")
    file = await scan(operator, phone := await lab.add("phone"))
    me = (await agent.status())["me"]
    assert f"DNS = {me['address']}\n" in file
    await phone.run("ping", "-n", "-c1", "-w25", me["address"])

    await operator.click("Kubeconfig")
    await operator.sees("the API token is not enough", "#dialog")
    await operator.sees("^kairos dashboard$", "#dialog .command")
    await operator.click("Close", "node-1", "Revoke…")
    await operator.sees(f"kairos revoke {me['peer']}", "#dialog")
    await operator.sees("not signed in.*kairos dashboard$", "#dialog .banner")
    await operator.inspect("15-signed-orders", "dark")
    await operator.click("Close", "node-1", "Set role…", "Continue")
    await operator.sees(f"kairos role set {me['peer']} master", "#dialog")
    await run_the_command()


@pytest.mark.smoke("dashboard")
async def test_the_dashboard_of_a_rootless_kairos_bridge_shows_working_commands(lab: Lab, operator: Operator) -> None:
    laptop, page, node, network = operator.laptop, operator.page, await lab.add("node-1"), Network.new(1)
    await launch([node], network)
    await laptop.run("install", "-d", "-m700", "-o65534", "/run/user")
    bridge = ("kairos", "bridge", "--dht=false", "--run-dir", "/run/user/it's <b>mine")
    await laptop.start(*AS_NOBODY, *bridge, env={"KAIROS_TOKEN": network.token})
    await laptop.run("sh", "-c", "until [ -e /run/user/*/api.token ]; do sleep 0.2; done", timeout=DEADLINE)
    await page.goto(URL)
    await operator.sees("^The only machine is ready$")

    await operator.click("Kubeconfig")
    token = await laptop.run(*AS_NOBODY, "sh", "-c", await page.locator("#dialog .command").first.inner_text())
    assert await page.locator("#dialog .warn").count() == 0, "no token was wrong"
    await operator.inspect("17-token", "dark")
    await operator.enter_token(token.stdout.strip())
    assert "client-key-data" in await operator.download()

    await operator.click("Close")
    await operator.add_phone("phone")
    await operator.inspect("16-no-tunnel", size=PHONE)
    assert "PrivateKey = " in await operator.download()


ONE_EVENT = """
const real = fetch, event = new TextEncoder().encode(`data: ${JSON.stringify(OVERVIEW)}\\n\\n`);
window.fetch = async (url, options) => url.endsWith("/overview")
  ? new Response(new ReadableStream({ start: (stream) => stream.enqueue(event) })) : real(url, options);
"""
"""Replaces the dashboard's event stream with a single overview."""


@pytest.mark.thorough
async def test_with_kernel_wireguard_the_dashboard_says_to_manage_phones_on_another_node(
    operator: Operator,
) -> None:
    page = operator.page
    await operator.start("kairos", "bridge", "--dht=false", KAIROS_TOKEN=Network.new(1).token)
    whole = json.loads((await operator.laptop.run(sys.executable, "-c", FIRST_EVENT)).stdout)
    whole["figures"]["networks"] = {"wireguard": {}}  # not every kernel has it
    whole["guests"] = [{"name": name, "addresses": ["10.1.0.9"], "admitted_by": None} for name in ("phone", "a; b")]
    await page.add_init_script(ONE_EVENT.replace("OVERVIEW", json.dumps(whole)))
    await page.goto(URL)
    buttons = page.locator("#do-phone"), page.locator("#guests button").first, page.locator("#guests button").last
    for button, words in zip(buttons, ("add phone-2 ", "remove phone$", "remove NAME$"), strict=True):
        await button.click()
        assert "runs the network “wireguard”" in await page.inner_text("#dialog .inside")
        await operator.sees(f"^sudo kairos vpn peer {words}", "#dialog .command")
        await operator.click("Close")

    await page.route("**/api/v1/orders", lambda route: route.fulfill(json={"operator": "a key"}))
    await operator.click("Add a phone")
    await operator.sees("run “kairos dashboard”", "#dialog")
    assert await page.locator("#dialog .command").count() == 0


@pytest.mark.thorough
async def test_advice_has_copy_buttons_and_the_title_names_an_application_that_is_down(operator: Operator) -> None:
    page, control = operator.page, FakeControl()
    remedy = Remedy("compare `uname -r`, run `", Command("kairos volume list"), "`, and then: ", Command("kairos open"))
    control.findings = (Finding("volumes", Severity.NOTE, "a volume is late", remedy),)
    control.change(verdict=Finding("network", Severity.OK, "all is ready"), facts={"Down": "shop.kairos"})
    nodes = ("warehouse-1", "warehouse-2", "warehouse-3")
    shop = Report(host="shop.kairos", state=State.DOWN, remedy="see why: kubectl get pods -A", nodes=nodes)
    await operator.start("kairos", "bridge", "--dht=false", KAIROS_TOKEN=Network.new(1).token)
    await page.route("**/apps?details=1", lambda route: route.fulfill(json=[shop.to_json()]))
    await page.add_init_script(ONE_EVENT.replace("OVERVIEW", json.dumps(overview(control))))
    await page.goto(URL)
    await operator.sees("^kubectl get pods -A$", "#apps button.copy")
    assert (await page.title()).startswith("! Down: shop.kairos")
    assert await page.locator("#todo button").all_inner_texts() == ["kairos volume list", "kairos open"]
    assert "`" not in await page.inner_text("#todo")
    lines = await page.locator("#apps .word").evaluate_all("all => all.map((each) => each.getClientRects().length)")
    assert lines == [1, 1, 1]
    await operator.inspect("advice")


@pytest.mark.thorough
async def test_no_name_in_the_diagram_covers_another(operator: Operator) -> None:
    page, control = operator.page, FakeControl()
    await operator.start("kairos", "bridge", "--dht=false", KAIROS_TOKEN=Network.new(1).token)
    for count, pattern in ((5, LONG_NAME), (8, "node-{}"), (12, LONG_NAME), (24, "node-{}"), (60, LONG_NAME)):
        machines = [
            replace(
                fake_machine(number),
                name=pattern.format(number),
                role=Role.HA if number <= 3 else Role.WORKER,
                alive=number % 10 not in (4, 5),
                state=MachineState.SILENT if number % 10 in (4, 5) else MachineState.READY,
            )
            for number in range(1, count + 1)
        ]
        verdict = Finding("network", Severity.WRONG, "some machines do not answer")
        control.node = replace(control.node, machines=tuple(machines), verdict=verdict)
        await page.add_init_script(f"{{{ONE_EVENT.replace('OVERVIEW', json.dumps(overview(control)))}}}")
        await page.goto(URL)
        await operator.sees(f"of {count} ready", "#diagram")
        await operator.inspect(f"19-labels-{count}-phone", size=PHONE)
        await operator.inspect(f"19-labels-{count}")
        names = set(await page.locator("#diagram .marker text").all_text_contents()) - {""}
        assert len(names) == count if count <= 12 else len(names) > 3


@pytest.mark.thorough
@pytest.mark.parametrize("file", ["table.js", "style.css"])
async def test_the_dashboard_loads_after_one_of_its_files_fails_to_download(file: str, operator: Operator) -> None:
    await operator.start("kairos", "bridge", "--dht=false", KAIROS_TOKEN=Network.new(1).token)
    await operator.page.route(f"**/{file}", lambda route: route.abort(), times=1)
    await operator.page.goto(URL)
    await operator.page.locator("html[data-link=live]").wait_for()
    assert await operator.page.evaluate("document.styleSheets[0].cssRules.length") > 0


@pytest.mark.thorough
async def test_the_dashboard_shows_a_rollout_until_the_user_dismisses_it(operator: Operator) -> None:
    page, steps = operator.page, ["done"] * 14 + ["applying"] + ["prepared"] * 15
    rows = [{"name": f"node-{number}", "step": step, "reason": ""} for number, step in enumerate(steps, 1)]
    progress = {"status": "running", "message": "changing node-15", "machines": rows}
    rollout = {"id": "1", "kind": "kubernetes", "title": "Upgrade Kubernetes to 1.34.3", **progress}
    await operator.start("kairos", "bridge", "--dht=false", KAIROS_TOKEN=Network.new(1).token)
    async with page.expect_response("**/api/v1/rollouts"):
        await page.goto(URL)
    assert not await page.locator("#rollout").is_visible()

    await page.route("**/api/v1/rollouts", lambda route: route.fulfill(json={"rollouts": [rollout]}))
    await operator.sees("running · 14 of 30 done", "#rollout")
    await operator.sees("node-15 applying", "#rollout li")
    rows[14]["step"] = "failed"
    rollout |= {"status": "halted", "message": "node-15: Kubernetes is not ready after 120 s: <b>bad flag</b>"}
    await operator.sees("<b>bad flag</b>", "#rollout-message")
    await operator.inspect("18-rollout-phone", "dark", PHONE)
    await operator.inspect("18-rollout")
    await operator.click("Resume…")
    await operator.sees("^kairos rollout resume kubernetes$", "#dialog .command")
    rollout["status"] = "aborted"
    await operator.click("Close", "Dismiss")
    await page.locator("#rollout").wait_for(state="hidden")
