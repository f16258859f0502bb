"""The list of the work in progress, and the cancellation of a move, with real agents, real restic and the fake k3s."""

import asyncio
import json
import signal

import pytest

from kairos_testing.agents import until
from kairos_testing.fleets import KEY_FILE
from kairos_testing.lab import Lab
from tests.system.volumes.test_volumes import SECRET, TIMEOUT, Cluster, directory_of

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(900)]

WARNING = "other work is in progress on the same machines"


async def until_listed(agents, *expected):
    """Wait until these agents list exactly some activities, each given by its kind and its state."""

    def holds(seen):
        return all([(each["kind"], each["state"]) for each in one["activities"]] == list(expected) for one in seen)

    await until(agents, holds, TIMEOUT, f"the activities {expected}")


async def add_stubborn_pod(cluster, agent):
    """Create a pod of the claim db that never goes away, which holds a move before its last step."""
    metadata = {"name": "db", "namespace": "default", "finalizers": ["example.org/hold"]}
    spec = {"nodeName": agent.name, "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "db"}}]}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec, "status": {"phase": "Running"}}
    cluster.nodes[0].machine.path("/run/tmp/pod.json").write_text(json.dumps(pod))
    await cluster.kubectl("create", "-f", "/run/tmp/pod.json")


async def held_move(cluster, target):
    words = ("kairos", "volume", "move", "db", target.name, "--yes")
    command = await cluster.laptop.machine.start(*words, env={"KAIROS_OPERATOR_KEY": KEY_FILE}, log="move")
    await cluster.until_row("db", lambda row: row["state"] == "stopping the pods")
    return command


@pytest.mark.remedy("kairos volume cancel")
async def test_every_member_sees_a_move_and_the_operator_cancels_it(lab: Lab) -> None:
    cluster = await Cluster.form(lab, 4)
    master, owner, target, other = cluster.nodes
    everyone = [*cluster.nodes, cluster.laptop]
    volume = await cluster.add_volume("db", owner)
    await until_listed(everyone)
    assert "no move or restore of default/db is in progress" in await cluster.kairos("volume", "cancel", "db", code=1)

    await add_stubborn_pod(cluster, owner)
    command = await held_move(cluster, target)
    await command.kill(signal.SIGINT)
    assert "To stop it: kairos volume cancel default/db" in command.last_lines()
    await until_listed(everyone, ("volume-move", "running"))
    assert "To stop it: kairos volume cancel default/db" in await cluster.kairos("status")
    assert WARNING in await cluster.kairos("node", "remove", target.name, "--dry-run")
    assert WARNING not in await cluster.kairos("restart", other.name, "--dry-run")
    assert WARNING in await cluster.kairos("restart", owner.name, "--yes")

    await cluster.lose(master)
    await until_listed([*cluster.nodes, cluster.laptop], ("volume-move", "waiting"))
    assert "is sent" in await cluster.kairos("volume", "cancel", "db", "--no-wait")
    await cluster.bring_back(master)
    cluster.nodes.insert(0, cluster.nodes.pop())
    assert f"default/db is on {owner.name}" in await cluster.kairos("volume", "cancel", "db")
    await until_listed(everyone)
    assert (volume / "file").read_text() == SECRET
    assert not list(directory_of(target, "db").parent.iterdir())

    command = await held_move(cluster, target)
    await cluster.lose(target)
    await until_listed([*cluster.nodes, cluster.laptop], ("volume-move", "waiting"))
    assert "The move of default/db is cancelled" in await cluster.kairos("volume", "cancel", "db")
    assert await command.wait() == 1
    assert "was cancelled, so nothing was changed" in command.last_lines()

    await cluster.add_volume("logs", owner)
    await cluster.kairos("volume", "move", "logs", other.name, "--yes")
    assert "too late" in await cluster.kairos("volume", "cancel", "logs", code=1)
    assert (directory_of(other, "logs") / "file").read_text() == SECRET


async def test_a_move_of_the_master_and_a_removal_are_listed_until_they_end(lab: Lab) -> None:
    cluster = await Cluster.form(lab, 3)
    _, heir, leaving = cluster.nodes
    for kind, words in (
        ("removal", ("node", "remove", leaving.name)),
        ("move-master", ("cluster", "move-master", heir.name)),
    ):
        work = asyncio.ensure_future(cluster.kairos(*words, "--yes"))
        kinds = set()
        while not work.done():
            await asyncio.sleep(0.05)
            kinds |= {each["kind"] for each in (await cluster.laptop.status() or {}).get("activities", ())}
        await work
        assert kinds == {kind}
        await until_listed([heir, cluster.laptop])
