"""The cluster knows that it should have an outside copy, whatever becomes of the machine that writes it."""

import asyncio
import json
import shlex
import shutil
import signal

import pytest

from kairos_testing.agents import CONFIG, Agent, Network
from kairos_testing.virtual.programs import RESTIC
from kairos_testing.webhook import Webhook
from tests.offsite.mirrored import HOUR, Mirrored
from tests.virtual_runs import run

pytestmark = [pytest.mark.simulation, pytest.mark.timeout(900)]

DAY = 24 * HOUR
NAS = "/var/lib/rancher/nas"
LATE = "backup-offsite-late"
ENDS = f"It writes the outside copy in {NAS}. That copy ends with this machine."


class Site(Mirrored):
    @classmethod
    async def with_nas(cls, lab, count):
        """Return a cluster whose last node writes the copy."""
        site = await cls.form(lab, count)
        site.nodes[-1].machine.path(NAS).mkdir(parents=True)
        await site.mirror(NAS, "--node", site.nodes[-1].name)
        return site

    async def add_node(self, **p2p):
        node = Agent(await self.lab.add(f"node-{len(self.lab.machines)}"))
        node.configure(self.network.cloud_config(volumes={"restic": RESTIC}, **p2p))
        await node.start()
        self.nodes.append(node)
        await self.until_ready(node)
        return node

    async def until_ready(self, node):
        async def holds():
            done = await self.laptop.machine.run("kairos", "status", "--json", check=False)
            machines = json.loads(done.stdout)["machines"]
            return any(each["name"] == node.name and each["engine"] == "ready" for each in machines)

        await self.until(f"{node.name} is ready", holds)
        await asyncio.sleep(30)

    async def pass_time(self, seconds, jump=DAY / 2):
        await self.lab.pass_time(seconds, jump=jump)
        await asyncio.sleep(700)  # after a jump, nothing counts as late for ten minutes

    async def restart_bridge(self):
        """A bridge keeps nothing, so this is a new laptop."""
        await self.laptop.stop(signal.SIGTERM)
        await self.start_bridge()
        await asyncio.sleep(20)

    async def problems(self):
        """Return the findings about copies that the status shows, by their codes."""
        done = await self.laptop.machine.run("kairos", "doctor", "--json", check=False, timeout=300)
        found = (each for each in json.loads(done.stdout) if each["verdict"] == "wrong")
        return {each["code"]: each for each in found if "offsite" in each["code"] or "mirror" in each["code"]}

    async def switch_off(self, writer):
        """The NAS outlives the machine that has mounted it."""
        self.nas = self.laptop.machine.path(NAS)
        shutil.copytree(writer.machine.path(NAS), self.nas)
        await writer.machine.power_off()

    def mount_on(self, node):
        shutil.copytree(self.nas, node.machine.path(NAS))

    async def follow(self, command):
        return await self.kairos(*shlex.split(command)[1:], *(["--yes"] if " apply " in command else []))


async def outlive_the_writer(lab):
    site = await Site.with_nas(lab, 3)
    master, other, writer = site.nodes
    webhook = await Webhook.start(await lab.add("phone"))
    await site.kairos("notify", "add", webhook.url, "--format", "json")
    assert "outside copy" not in await site.kairos("node", "remove", other.name, "--dry-run")
    assert ENDS in await site.kairos("node", "remove", writer.name, "--dry-run")

    await site.switch_off(writer)
    await site.pass_time(5 * HOUR, jump=HOUR)
    await site.restart_bridge()
    assert "(late)" in await site.kairos("backup", "list", "--outside")
    await site.pass_time(3 * DAY)
    await site.restart_bridge()
    state = await site.outside()
    assert (state["is_late"], state["destination"], state["machines"]) == (True, NAS, {})
    assert f"no machine writes the outside copy in {NAS}" in await site.kairos("status")
    told = [each for message in webhook.messages() for each in message["problems"] if each["code"] == LATE]
    assert told
    assert "resolved" not in {each["state"] for each in told}

    assert ENDS in await site.kairos("node", "replace", writer.name, "--with", other.name, "--dry-run")
    plan = await site.kairos("node", "remove", writer.name, "--yes", "--force")
    assert ENDS in plan
    await site.kairos("cluster", "move-master", other.name, "--yes")
    await site.kairos("node", "remove", master.name, "--yes")
    await site.pass_time(2 * DAY)
    [finding] = (await site.problems()).values()
    assert writer.name in finding["message"]
    advice = f"kairos backup mirror {NAS} --node NODE"
    assert advice in plan
    assert finding["commands"] == ["kairos apply --unset p2p.offsite", advice]

    site.mount_on(other)
    await site.mirror(NAS, "--node", other.name)
    assert not await site.problems()
    assert len(list(other.machine.path(NAS).iterdir())) == 1


@pytest.mark.thorough
def test_a_copy_is_late_until_another_machine_continues_it():
    run(outlive_the_writer, seed=1)


async def replace_the_writer(lab):
    site = await Site.with_nas(lab, 2)
    writer = site.nodes[1]
    await site.switch_off(writer)
    await site.pass_time(2 * DAY)
    assert set(await site.problems()) == {LATE}
    successor = await site.add_node()
    assert ENDS in await site.kairos("node", "replace", writer.name, "--with", successor.name, "--yes")
    await site.until_findings("backup-offsite-failing")
    site.mount_on(successor)
    await site.mirror(NAS, "--node", writer.name)
    assert not await site.problems()
    assert ENDS in await site.kairos("node", "remove", writer.name, "--dry-run")


@pytest.mark.thorough
def test_the_successor_of_a_dead_writer_continues_its_copy():
    run(replace_the_writer, seed=1)


async def turn_off(lab, how):
    site = await Site.with_nas(lab, 2)
    master, writer = site.nodes
    await site.add_volume("db", master, master)
    await site.pass_time(HOUR)
    await writer.machine.power_off()
    await site.pass_time(15 * HOUR, jump=5 * HOUR)
    assert set(await site.problems()) == {LATE, "volume-offsite-late"}
    if how == "expired":
        await site.pass_time(2 * DAY)
    if how == "revoked":
        assert ENDS in await site.kairos("revoke", writer.name, "--yes")
        await asyncio.sleep(60)
    if how != "offline":
        assert set(await site.problems()) == {LATE}
    if how == "expired":
        await site.mirror(*site.place)
        assert (await site.outside())["destination"] == site.place[0]
        assert not await site.problems()
    await site.follow("kairos apply --unset p2p.offsite")
    await asyncio.sleep(30)
    assert not await site.problems()
    assert "Outside copy: none" in await site.kairos("backup", "list", "--outside")


@pytest.mark.thorough
@pytest.mark.parametrize("how", ["offline", "expired", "revoked"])
def test_the_warning_ends_when_the_copy_is_turned_off_or_moved(how):
    run(turn_off, how, seed=1)


async def lose_a_mirror(lab, has_key):
    site = await Site.form(lab, 0)
    if not has_key:
        site.network = Network.new(1)
        site.environment = {}
        await site.laptop.stop(signal.SIGTERM)
        site.laptop.configure(site.network.cloud_config())
        site.laptop.process = await site.laptop.machine.start("kairos", "bridge", "--config", CONFIG)
        await asyncio.sleep(5)
    await site.add_node()
    first = await site.add_node(backup={"mirror": "/var/lib"})
    await first.stop(signal.SIGTERM)
    first.configure(site.network.cloud_config())
    await first.start()
    await asyncio.sleep(300)
    await first.machine.power_off()
    await site.pass_time(2 * DAY)
    assert not await site.problems()

    second = await site.add_node(backup={"mirror": "/var/lib"})
    assert "set p2p.backup.mirror in the files of" in await site.kairos("node", "remove", second.name, "--yes")
    await site.pass_time(365 * DAY, jump=100 * DAY)
    [command] = (await site.problems())["backup-mirror-late"]["commands"]
    await site.follow(command)
    await asyncio.sleep(30)
    assert not await site.problems()
    assert json.loads(await site.kairos("cluster", "definition", "--json"))["copies"] == []


@pytest.mark.thorough
@pytest.mark.parametrize("has_key", [True, False])
def test_a_copy_from_a_machines_own_files_is_expected_until_the_owner_gives_it_up(has_key):
    run(lose_a_mirror, has_key, seed=1)
