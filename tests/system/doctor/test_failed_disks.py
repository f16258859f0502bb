"""The kernel makes a real ext4 read-only, as after an error of an SD card."""

import os
import shutil
import sys
from contextlib import closing
from pathlib import Path

import pytest
from kairos_store_files import FilesStore
from kairos_store_sqlite import SqliteStore

from kairos_core import StoreBatch
from kairos_sdk.host.disk_errors import write_error
from kairos_testing.agents import Agent, Network, install_engine, until
from kairos_testing.lab import Lab
from kairos_testing.webhook import Webhook

pytestmark = [
    pytest.mark.system,
    pytest.mark.timeout(600),
    pytest.mark.skipif(os.geteuid() != 0, reason="a loop device needs root"),
]

KEY = "/etc/kairos/operator.key"


@pytest.fixture
async def lab(forks):
    async with Lab(forks=forks) as lab:
        install_engine(lab)
        yield lab


class Card:
    """An ext4 on a loop device, which ends with its machine."""

    @classmethod
    async def mount(cls, machine, directory):
        self = cls()
        self._machine = machine
        image = str(machine.directory / f"card-{Path(directory).name}")
        await machine.run("mkfs.ext4", "-q", "-E", "lazy_journal_init=1", image, "1G")
        machine.path(directory).mkdir(parents=True, exist_ok=True)
        await machine.run("mount", "-o", "loop,noinit_itable,errors=remount-ro", image, directory)
        machine.path(directory).chmod(0o700)
        device = machine.path(directory).stat().st_dev
        self.device = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").resolve()
        return self

    async def fail(self):
        await self._machine.run("sh", "-c", f"echo worn out >/sys/fs/ext4/{self.device.name}/trigger_fs_error")

    def sectors_written(self):
        return int((self.device / "stat").read_text().split()[6])


def disks_in(status):
    return [each["subject"] for each in status["findings"] if each["code"] == "disk-read-only"]


async def test_a_failure_is_found_and_testing_a_file_wears_nothing(lab):
    machine = await lab.add("node-1")
    card = await Card.mount(machine, "/run/card")
    file = machine.path("/run/card/file")
    file.touch()
    assert write_error(file.parent) is None
    written = []
    for _ in range(4):
        assert write_error(file) is None
        await machine.run("sync", "-f", "/run/card")
        written.append(card.sectors_written())
    assert len(set(written[1:])) == 1, written
    await card.fail()
    assert write_error(file) is not None
    assert write_error(file.parent) is not None


@pytest.mark.parametrize("store", [SqliteStore, FilesStore])
@pytest.mark.parametrize("was_killed", [False, True])
async def test_the_ledger_is_read_from_a_read_only_disk(lab, tmp_path, store, was_killed):
    machine = await lab.add("node-1")
    await machine.run("sh", "-ec", "mkdir /run/card; mount -t tmpfs card /run/card")
    batch = StoreBatch(put=(("bucket", "key", b"signed"),), delete=())
    directory = machine.path("/run/card/ledger")
    (tmp_path / "ledger").mkdir()
    with closing(store(tmp_path / "ledger")) as first:
        first.save(batch)
        if not was_killed:
            first.close()
        shutil.copytree(tmp_path / "ledger", directory)
    await machine.run("mount", "-o", "remount,ro", "/run/card")

    load = f"it.{store.__name__}(pathlib.Path('/run/card/ledger')).load()"
    script = f"import pathlib, {store.__module__} as it; print({load})"
    assert (await machine.run(sys.executable, "-c", script)).stdout == "[b'signed']\n"


async def start(lab, network, name, directory, **p2p):
    agent = Agent(await lab.add(name))
    card = await Card.mount(agent.machine, directory)
    agent.configure(network.cloud_config(**p2p))
    await agent.start()
    return agent, card


@pytest.mark.smoke("machine_health")
async def test_the_status_shows_failed_disks_of_other_machines_even_after_their_agents_restart(lab):
    network = Network.new(1)
    master, state = await start(lab, network, "master", "/var/lib/kairos", role="master")
    worker, data = await start(lab, network, "worker", "/var/lib/rancher", role="worker")
    agents = [master, worker]
    await until(
        agents,
        lambda seen: all(each["verdict"]["message"] == "all 2 machines are ready" for each in seen),
        180,
        "a cluster",
    )
    await state.fail()
    await data.fail()
    for agent in agents:
        await agent.stop()
        await agent.start()
    both = ["master /var/lib/kairos", "worker /var/lib/rancher"]
    seen = await until(agents, lambda seen: all(sorted(disks_in(each)) == both for each in seen), 90, "both disks")
    assert [each["verdict"]["verdict"] for each in seen] == ["wrong", "wrong"]
    doctor = await master.machine.run("kairos", "doctor", check=False)
    assert doctor.code == 1
    assert "the disk /var/lib/kairos of master has become read-only" in doctor.stdout


@pytest.mark.thorough
async def test_an_only_machine_that_has_started_on_a_read_only_disk_sends_one_message(lab):
    network = Network.new(1, operator=True)
    agent, card = await start(lab, network, "master", "/var/lib/kairos")
    await until([agent], lambda seen: seen[0]["me"]["engine"] == "ready", 180, "a cluster")
    webhook = await Webhook.start(await lab.add("phone"))
    agent.machine.path(KEY).touch(0o600)
    agent.machine.path(KEY).write_text(network.operator_key)
    await agent.machine.run(
        "kairos", "notify", "add", webhook.url, "--format", "json", env={"KAIROS_OPERATOR_KEY": KEY}
    )
    await until([agent], lambda _: any(agent.machine.path("/var/lib/kairos/notify").glob("*.record")), 60, "a record")
    await card.fail()
    await agent.stop()
    await agent.start()
    await until([agent], lambda _: len(webhook.messages()) > 1, 300, "a message")
    assert [(each["code"], each["state"]) for each in webhook.messages()[1]["problems"]] == [("disk-read-only", "open")]
