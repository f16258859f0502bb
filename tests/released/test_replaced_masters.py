"""The three first masters are replaced, by 0.7.0, which forgets them, and by 0.8.0, which archives them."""

import asyncio
import json
import signal

import pytest

from kairos_testing.agents import CONFIG, Agent, Network, install_engine, until
from kairos_testing.fleets import KEY_FILE
from kairos_testing.lab import Lab
from tests.system.backups.test_restore import create, names
from tests.system.real_cluster import KEY, TIMEOUT, logs_on_failure

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(1800)]

TODAY = "kairos"


def are_ready(seen):
    return all(each["phase"] == "ready" and each["me"]["engine"] == "ready" for each in seen)


def are_masters(seen):
    return are_ready(seen) and all(each["me"]["role"].startswith("master") for each in seen)


def is_forgotten(seen):
    return all(each["verdict"]["code"] == "masters-forgotten" for each in seen)


def is_clean(seen):
    return all(each["verdict"]["verdict"] == "ok" for each in seen)


class Cluster:
    def __init__(self, lab, *, has_key):
        install_engine(lab)
        self.lab = lab
        self.network = Network.new(3, 2, operator=has_key)
        self.config = self.network.cloud_config(vpn={"create": False})

    async def open_laptop(self, name, program):
        self.laptop, self.program = Agent(await self.lab.add(name)), program
        self.laptop.configure(self.config)
        self.laptop.machine.path(KEY_FILE).write_text(self.network.operator_key)
        self.laptop.process = await self.laptop.machine.start(program, "bridge", "--config", CONFIG, env=KEY)

    async def kairos(self, *words, check=True):
        return await self.laptop.machine.run(self.program, *words, env=KEY, check=check, timeout=TIMEOUT)

    async def add(self, name, program):
        node = Agent(await self.lab.add(name), program)
        node.configure(self.config)
        await node.start()
        return node

    async def replace_first_masters(self, older, newer):
        """Return the new machines. With 0.7.0 alone, the last removal waits in vain."""
        first = [await self.add(f"old-{number}", older) for number in range(3)]
        await until(first, are_masters, TIMEOUT, "three masters")
        await create(first[0], "kept")
        new = []
        for number, old in enumerate(first):
            new.append(await self.add(f"new-{number}", newer))
            await until(new, are_ready, TIMEOUT, "a new machine")
            if self.network.operator_key:
                await self.kairos("role", "spare", new[-1].name)
            is_last = old is first[-1]
            await self.kairos("node", "remove", old.name, "--yes", "--timeout", "60s", check=not is_last)
            if not is_last:
                await until(new, are_masters, TIMEOUT, "a new master")
        await until([new[0]], lambda seen: len(seen[0]["machines"]) == 4, TIMEOUT, "the first masters have left")
        return new


async def upgraded(node):
    await node.stop(signal.SIGTERM)
    node = Agent(node.machine)
    await node.start()
    return node


@pytest.mark.parametrize("has_key", [True, False])
async def test_the_command_in_the_status_restores_the_masters_that_0_7_0_has_forgotten(program_of, has_key):
    older = program_of("0.7.0")
    async with Lab() as lab, logs_on_failure(lab):
        cluster = Cluster(lab, has_key=has_key)
        await cluster.open_laptop("laptop", older)
        new = await cluster.replace_first_masters(older, older)
        await until(new, lambda seen: all(each["phase"] == "waiting" for each in seen), TIMEOUT, "the fault")

        await cluster.laptop.machine.power_off()
        await cluster.open_laptop("upgraded", TODAY)
        new = [await upgraded(node) for node in new]
        seen = await until(new, is_forgotten, TIMEOUT, "the finding on the nodes")
        refusal = await new[0].machine.run("kairos", "cluster", "adopt", seen[0]["cluster_id"], check=False)
        assert (refusal.code, "kairos cluster confirm" in refusal.stderr) == (1, True)
        await until([cluster.laptop], is_forgotten, TIMEOUT, "the finding on the laptop")
        status = json.loads((await cluster.kairos("status", "--json", check=False)).stdout)
        assert "adopt" not in json.dumps(status)
        [command] = status["verdict"]["commands"]
        assert "new-2" in (await cluster.kairos(*command.split()[1:])).stdout

        await until(new, are_masters, TIMEOUT, "the three masters")
        late = await cluster.add("late", TODAY)
        await until([late], are_ready, TIMEOUT, "a further machine")
        await until([cluster.laptop, late, *new], is_clean, TIMEOUT, "a clean status")
        assert ["kept" in await names(node, "namespaces") for node in new] == [True] * 3


async def test_the_masters_that_0_8_0_has_archived_are_valid_after_an_upgrade(program_of):
    release = program_of("0.8.0")
    async with Lab() as lab, logs_on_failure(lab):
        cluster = Cluster(lab, has_key=True)
        await cluster.open_laptop("laptop", TODAY)
        new = await cluster.replace_first_masters(release, release)
        await until(new, are_masters, TIMEOUT, "three new masters")
        new = await asyncio.gather(*map(upgraded, new))
        await until(new, are_masters, TIMEOUT, "the masters after a restart")
        await until([cluster.laptop], is_clean, TIMEOUT, "a clean status")

        late = await cluster.add("late", TODAY)
        await until([late], are_ready, TIMEOUT, "a further machine")
        await until([cluster.laptop, late, *new], is_clean, TIMEOUT, "a clean status")
        assert "kept" in await names(new[0], "namespaces")
