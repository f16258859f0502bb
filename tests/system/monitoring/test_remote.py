"""`kairos logs`, `kairos doctor NODE` and `kairos restart` from a laptop, with real agents under systemd."""

import asyncio
import json
import tarfile

import pytest

from kairos_testing.agents import CONFIG, Agent, Network, install_engine, until
from kairos_testing.lab import Lab, Machine
from tests.system.backups.test_restore import form

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

KEY = {"KAIROS_OPERATOR_KEY": "/etc/kairos/operator.key"}
BOOT_ID = "/proc/sys/kernel/random/boot_id"


async def kairos(machine: Machine, *arguments: str, code: int | None = 0) -> str:
    done = await machine.run("kairos", *arguments, env=KEY, check=False, timeout=300)
    assert code in (None, done.code), done.stdout + done.stderr
    return done.stdout if "--json" in arguments else done.stdout + done.stderr


async def test_the_operator_gets_the_findings_of_another_machine(lab: Lab) -> None:
    laptop = (await form(lab, 2)).admin
    one = await laptop.run("kairos", "doctor", "node-1", "--json", env=KEY, check=False, timeout=300)
    assert one.stdout, one.stderr
    assert {"LAN", "first master"} <= {each["check"] for each in json.loads(one.stdout)}


@pytest.mark.thorough
async def test_the_operator_inspects_restarts_and_reboots_machines_from_a_laptop() -> None:
    async with Lab(systemd=True) as lab:
        install_engine(lab)
        master, worker, laptop = [await lab.add(name) for name in ("master", "worker", "laptop")]
        network, agents = Network.new(2, operator=True), [Agent(master), Agent(worker)]
        agents[0].configure(network.cloud_config(role="master"))
        agents[1].configure(network.cloud_config(role="worker", fleet={"refuse": ["doctor"]}))
        Agent(laptop).configure(network.cloud_config())
        laptop.path(KEY["KAIROS_OPERATOR_KEY"]).write_text(network.operator_key)
        await laptop.start("kairos", "bridge", "--config", CONFIG)
        await worker.start("kairos", "start", "--config", CONFIG)
        await kairos(master, "install", "--config", CONFIG)
        await until(agents, lambda seen: all(each["me"]["engine"] == "ready" for each in seen), 180, "a cluster")
        async with asyncio.timeout(120):
            dry_run = ("restart", "--dry-run", "master", "worker")
            while "  3. worker" not in await kairos(laptop, *dry_run, code=None):  # noqa: ASYNC110
                await asyncio.sleep(1)
        await read_logs(laptop, worker, network)
        await check_machines(laptop, network)
        await restart_agents(laptop)
        await reboot(laptop, master)


async def read_logs(laptop: Machine, worker: Machine, network: Network) -> None:
    assert "the operator key" in await kairos(worker, "logs", "master", code=1)
    assert "node is running with the peer id" in await kairos(laptop, "logs", "master", "-n", "1000")
    assert (await kairos(laptop, "logs", "master", "--engine")).strip()
    follower = await laptop.start("kairos", "logs", "worker", "-f", env=KEY, log="follower")
    with (worker.directory / "log" / "kairos.log").open("a") as log:
        async with asyncio.timeout(120):
            while r"new \x1b[2J ***" not in follower.last_lines(1000):
                assert follower.is_running, follower.last_lines()
                print(f"new \x1b[2J {network.token}", file=log, flush=True)
                await asyncio.sleep(1)
    await follower.kill()
    assert "the operator reads the agent's log (following) from laptop" in await kairos(laptop, "logs", "worker")


async def check_machines(laptop: Machine, network: Network) -> None:
    assert "p2p.fleet.refuse lists doctor" in await kairos(laptop, "doctor", "worker", "--bundle", "/run/b", code=1)
    findings = json.loads(await kairos(laptop, "doctor", "master", "--json", code=None))
    assert {"configuration", "network"} <= {each["check"] for each in findings}
    output = await kairos(laptop, "doctor", "--all", "--bundle", "/run/b", code=1)
    assert "worker:\n  WRONG  remote: not checked: the machine refuses this request" in output
    with tarfile.open(laptop.path("/run/b")) as outer:
        assert outer.getnames() == ["kairos-bundles/master.tar.gz"]
        with tarfile.open(fileobj=outer.extractfile("kairos-bundles/master.tar.gz")) as inner:
            text = "".join(inner.extractfile(member).read().decode() for member in inner)
    assert "the operator reads a support bundle" in text
    assert network.token not in text


async def restart_agents(laptop: Machine) -> None:
    assert "The rollout is complete" in await kairos(laptop, "restart", "--yes", "master", "worker")
    for name in ("master", "worker"):
        assert (await kairos(laptop, "logs", name, "-n", "5000")).count("node is running with the peer id") == 2


async def reboot(laptop: Machine, master: Machine) -> None:
    first_boot, process = (await master.run("cat", BOOT_ID)).stdout, master.path("/run")
    follower = await laptop.start("kairos", "logs", "master", "-f", env=KEY, log="before-reboot")
    async with asyncio.timeout(120):
        while "(following)" not in follower.last_lines():  # noqa: ASYNC110
            await asyncio.sleep(0.5)
    output = await kairos(laptop, "restart", "--reboot", "--yes", "--no-wait", "master")
    assert "drained first" in output
    async with asyncio.timeout(180):
        while process.exists():  # noqa: ASYNC110
            await asyncio.sleep(0.5)
    assert "maintenance" in await kairos(laptop, "ledger", "get", "peers", "--json")
    await master.power_off()
    await master.power_on()
    assert (await master.run("cat", BOOT_ID)).stdout != first_boot
    assert "The rollout is complete" in await kairos(laptop, "rollout", "status", "--watch")
    assert await follower.wait(60) == 1
    log = follower.last_lines(1000)
    assert log.index("Reboot: cordon master") < log.index("Reboot: apply") < log.index("cannot read the log of master")
    assert "maintenance" not in await kairos(laptop, "ledger", "get", "peers", "--json")
