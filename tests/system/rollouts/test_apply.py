"""`kairos apply` with real agents and the fake k3s, started from a laptop's bridge."""

import asyncio
import json
import re
import signal
from collections.abc import AsyncIterator

import pytest

from kairos_testing.agents import Agent, until
from kairos_testing.fleets import LabFleet
from kairos_testing.lab import Lab
from tests.system.doctor.test_doctor_advice import advice, cleared

pytestmark = [pytest.mark.system, pytest.mark.timeout(1200)]

APPLIED = "/var/lib/kairos/kairos-apply.yaml"
SECRET = "correct-horse-battery"
WITH_SECRET = f"k3s-agent:\n  env:\n    REGISTRY_PASSWORD: {SECRET}\n"
CUT_OFF = "p2p: {transport: {listen: [127.0.0.1]}}"


async def applied(agent: Agent) -> dict[str, object]:
    settings = json.loads((await agent.machine.run("kairos", "config", "--json")).stdout)
    return {each["setting"]: each["value"] for each in settings if each["file"] == APPLIED}


async def files_with_secret(agent: Agent) -> list[str]:
    command = f"grep -rl {SECRET} /var/lib/kairos /var/log /etc/rancher | xargs -r stat -c %a"
    return (await agent.machine.run("sh", "-c", command)).stdout.split()


async def wait_for_step(fleet: LabFleet, agent: Agent, step: str) -> None:
    async with asyncio.timeout(400):
        while True:
            for row in (await fleet.rollout("settings"))["machines"]:
                if row["name"] == agent.name and row["step"] in ("done", "failed"):
                    assert row["step"] == step, row
                    return
            await asyncio.sleep(2)


@pytest.mark.smoke("rollouts")
async def test_a_secret_setting_reaches_only_selected_machines_including_late_joiners(lab: Lab) -> None:
    fleet = await LabFleet.create(lab)
    master, worker = await fleet.add("master"), await fleet.add("worker")
    await asyncio.gather(master.start(), worker.start())
    await fleet.wait_until_ready()
    assert "did you mean loglevel" in await fleet.apply("p2p: {loglevl: debug}", code=1)
    assert "ignored: p2p.network_id" in await fleet.apply("p2p: {network_id: other}", code=1)

    output = await fleet.apply(WITH_SECRET, "--role", "worker")
    assert "worker:\n  + k3s-agent.env.REGISTRY_PASSWORD: ***\n" in output
    assert SECRET not in output
    assert (await applied(worker), await applied(master)) == ({"k3s-agent.env.REGISTRY_PASSWORD": "***"}, {})
    assert re.search(r"REGISTRY_PASSWORD +\*\*\* +kairos apply", (await worker.machine.run("kairos", "config")).stdout)
    assert set(await files_with_secret(worker)) == {"600"}
    assert await files_with_secret(master) == []

    late = await fleet.add("late")
    await late.start()
    await wait_for_step(fleet, late, "done")
    assert SECRET in late.machine.path(APPLIED).read_text()


@pytest.mark.thorough
@pytest.mark.remedy("kairos rollout undo")
async def test_applied_settings_can_be_combined_removed_and_undone(lab: Lab) -> None:
    fleet = await LabFleet.create(lab)
    master, worker = await fleet.add("master", site="hq"), await fleet.add("worker", site="shop")
    await asyncio.gather(master.start(), worker.start())
    await fleet.wait_until_ready()
    await worker.stop(signal.SIGTERM)
    await until(
        [fleet.laptop, master], lambda seen: all(any(not m["alive"] for m in s["machines"]) for s in seen), 60, "loss"
    )
    assert "not changed yet: worker" in await fleet.apply("p2p: {backup: {interval: 600}}")
    await fleet.apply("p2p: {fleet: {quota_mb: 99}}", "--site", "shop")
    await worker.start()
    await wait_for_step(fleet, worker, "done")
    both = {"p2p.backup.interval": 600, "p2p.fleet.quota_mb": 99}
    assert (await applied(master), await applied(worker)) == ({"p2p.backup.interval": 600}, both)
    assert "No machine would change" in await fleet.apply("p2p: {backup: {interval: 600}}")

    await fleet.kairos("apply", "--unset", "p2p.backup", "--node", "worker", "--yes")
    assert (await applied(master), await applied(worker)) == ({"p2p.backup.interval": 600}, {"p2p.fleet.quota_mb": 99})
    await fleet.kairos("rollout", "undo", "--yes")
    assert await applied(worker) == both

    output = await fleet.apply("p2p: {plugins: {transport: tlss}}", code=1)
    assert "no transport is called 'tlss'" in output
    assert "halted" not in output
    output = await fleet.apply("p2p: {plugins: {transport: pigeon}}", code=1)  # only the machines can tell
    assert re.search("halted: .*no transport is called 'pigeon'", output), output
    assert await applied(worker) == both
    output = await fleet.apply("p2p: {transport: {listen: [192.0.2.1]}}", code=1)  # no machine has this address
    assert re.search(r"halted: worker: the restarted agent exited: .*192\.0\.2\.1.* has gone back", output), output
    assert await applied(worker) == both
    await advice(master.machine, "rollout", "kairos rollout undo settings")
    await fleet.kairos("rollout", "undo", "settings", "--yes")
    await cleared(master.machine, "rollout")
    assert await applied(worker) == both


@pytest.fixture
async def services() -> AsyncIterator[LabFleet]:
    """A master and a worker whose agents are services of a real systemd."""
    async with Lab(systemd=True) as lab:
        fleet = await LabFleet.create(lab)
        for name in ("master", "worker"):
            await (await fleet.add(name)).machine.run("kairos", "install", timeout=300)
        await fleet.wait_until_ready()
        yield fleet


async def assert_only_the_worker_tried(fleet: LabFleet) -> None:
    await fleet.wait_until_ready()
    steps = {row["name"]: row["step"] for row in (await fleet.rollout("settings"))["machines"]}
    assert steps == {"worker": "failed", "master": "prepared"}
    for agent in fleet.nodes:
        for path in (APPLIED, "/var/lib/kairos/trial", "/etc/systemd/system/kairos-trial.service"):
            assert not agent.machine.path(path).exists()


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("text", "reason"),
    [
        pytest.param("k3s-agent: {args: [--node-lable=a=b]}\nk3s: {args: [--node-lable=a=b]}", "node-lable", id="flag"),
        pytest.param(CUT_OFF, "it lost its peers", id="cut-off"),
        pytest.param("p2p: {transport: {listen: [192.0.2.1]}}", "the restarted agent exited", id="no-start"),
    ],
)
async def test_a_bad_setting_is_rolled_back_on_the_first_machine_within_three_minutes(
    services: LabFleet, text: str, reason: str
) -> None:
    output = await services.apply(text, code=1)
    assert re.search(f"halted: worker: .*{reason}.* The machine has gone back", output), output
    [ended] = re.findall(r"(\d+) s  worker: failed", output)
    began = re.findall(r"(\d+) s  worker: (?:prepared|applying)", output)[-1]
    print(f"recovered after {int(ended) - int(began)} s")
    assert int(ended) - int(began) < 180, output
    await assert_only_the_worker_tried(services)


@pytest.mark.thorough
async def test_a_setting_that_disconnects_a_machine_is_rolled_back_despite_a_power_cut(services: LabFleet) -> None:
    worker = services.nodes[1]
    await services.apply(CUT_OFF, "--no-wait")
    async with asyncio.timeout(120):
        while not worker.machine.path(APPLIED).exists():  # noqa: ASYNC110
            await asyncio.sleep(0.1)
    await worker.machine.power_off()
    await worker.machine.power_on()
    await wait_for_step(services, worker, "failed")
    await assert_only_the_worker_tried(services)


@pytest.mark.thorough
async def test_a_machine_whose_disk_fills_up_during_a_failing_change_goes_back_and_says_why(lab: Lab) -> None:
    fleet = await LabFleet.create(lab)
    master, worker = await fleet.add("master"), await fleet.add("worker")
    await worker.machine.run("mount", "-t", "tmpfs", "-o", "size=32m,mode=0700", "tmpfs", "/var/lib/kairos")
    await asyncio.gather(master.start(), worker.start())
    await fleet.wait_until_ready()
    await fleet.apply("p2p: {backup: {interval: 600}}", "--role", "worker")
    file, log = worker.machine.path(APPLIED), worker.machine.path("/var/log/k3s-agent.log")
    working = file.read_text()
    await fleet.apply("k3s-agent: {args: [--no-such-flag]}", "--role", "worker", "--no-wait")
    async with asyncio.timeout(120):
        while "no-such-flag" not in log.read_text():  # noqa: ASYNC110
            await asyncio.sleep(0.1)
    filler = "while :; do cat /dev/zero >>/var/lib/kairos/filler 2>/dev/null; sleep 0.05; done"  # like a log
    await worker.machine.start("sh", "-c", filler)
    output = await fleet.kairos("rollout", "status", "--watch", code=1)
    assert re.search("halted: worker: .*The machine has gone back", output), output
    assert file.read_text() == working
    await fleet.wait_until_ready()
