"""A restore returns to the k3s of its backup, also if that has a commit in its version. Real agents in virtual time."""

import asyncio
import re

import pytest

from kairos_core import Snapshot
from kairos_testing.agents import CONFIG, Agent, Network, launch, until
from kairos_testing.lifecycle.fake_k3s import FakeK3s
from tests.virtual_runs import run

pytestmark = pytest.mark.simulation

OLD = "v1.33.4+k3s1"
NEW = "v1.34.2+k3s1"
KEY_FILE = "/etc/kairos/operator.key"
KEY = {"KAIROS_OPERATOR_KEY": KEY_FILE}


def record_the_commit():
    """Write each snapshot's description as Kairos 0.3.0 and 0.4.0 did. Call it only in the scenario's process."""
    to_json = Snapshot.to_json
    Snapshot.to_json = lambda self: to_json(self) | {"version": f"{self.version} (8dac81b2)"}


async def upgrade_and_return(lab, command, has_commit):
    if has_commit:
        record_the_commit()
    engine, network = FakeK3s(), Network.new(1, operator=True)
    node, laptop = await lab.add("node"), await lab.add("laptop")

    async def kairos(line):
        return (await laptop.run("kairos", *line.split(), env=KEY, timeout=900)).stdout

    await engine.install(node, OLD)
    agents = await launch([node], network)
    Agent(laptop).configure(network.cloud_config())
    laptop.path(KEY_FILE).touch(0o600)
    laptop.path(KEY_FILE).write_text(network.operator_key)
    await laptop.start("kairos", "bridge", "--config", CONFIG, env=KEY)
    await until(agents, lambda seen: seen[0]["me"]["engine"] == "ready", 120, "a cluster")
    await asyncio.sleep(30)
    for version in (OLD, NEW):
        engine.release(version, laptop.path(f"/var/lib/{version}"))

    backup = re.search(r"Backup (\w+)", await kairos("backup create"))[1]
    await kairos("backup download --output /var/lib/old.age")
    await kairos(f"upgrade kubernetes {NEW} --from /var/lib/{NEW} --yes")
    assert engine.running(node).version == NEW
    await kairos(f"{command.replace('ID', backup)} --yes")
    return engine.running(node).version


@pytest.mark.parametrize(
    ("command", "has_commit"),
    [("rollout undo", False), ("restore ID", True), (f"restore /var/lib/old.age --from /var/lib/{OLD}", True)],
    ids=["undo", "older-backup", "older-file"],
)
def test_a_restore_returns_to_the_version_of_its_backup(command, has_commit):
    assert run(upgrade_and_return, command, has_commit, seed=1).result == OLD
