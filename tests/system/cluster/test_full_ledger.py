"""A client fills the ledger before the election. It gets an error, and the cluster still forms and grows."""

import asyncio
import json

import pytest

from kairos_app.api.client import ApiClient
from kairos_core.errors import ControlError
from kairos_testing.agents import SOCKET, Agent, Network, Status, install_engine, launch, until
from kairos_testing.lab import Lab

pytestmark = [pytest.mark.system, pytest.mark.thorough]  # a thousand writes

FORMED = 60.0
"""Timeout in seconds for a cluster to form."""


def fill(agent: Agent) -> tuple[int, str]:
    """Set large values until the agent rejects one. Return their count and the error message."""
    client = ApiClient(f"unix://{agent.machine.path(SOCKET)}", {})
    for number in range(2000):
        try:
            client.put("x" * 16_000, "ledger", "values", f"key-{number}")
        except ControlError as error:
            return number, str(error)
    return 2000, "never"


def all_ready(seen: list[Status]) -> bool:
    return all(status["me"]["engine"] == "ready" for status in seen)


async def ledger_finding(agent: Agent) -> dict[str, str]:
    answer = await agent.machine.run("kairos", "doctor", "--json", check=False)
    return next((finding for finding in json.loads(answer.stdout) if finding["check"] == "ledger"), {})


@pytest.mark.remedy("kairos ledger delete")
async def test_a_cluster_forms_and_grows_with_a_full_ledger(lab: Lab) -> None:
    install_engine(lab)
    await asyncio.gather(*[lab.add(f"node-{number + 1}") for number in range(4)])
    network = Network.new(3)
    [first] = await launch(lab.machines[:1], network)
    await until([first], lambda _: True, FORMED, "an answer")
    count, words = await asyncio.to_thread(fill, first)
    assert 1000 < count < 1100
    assert "kairos ledger delete values KEY" in words
    assert (await ledger_finding(first))["verdict"] == "wrong"
    [status] = await until([first], lambda _: True, FORMED, "an answer")
    assert any("the ledger is full" in warning for warning in status["warnings"])

    others = await launch(lab.machines[1:3], network)
    await until([first, *others], all_ready, FORMED, "a cluster")
    late = await launch(lab.machines[3:], network)
    await until([first, *others, *late], all_ready, FORMED, "a new machine in the cluster")

    keys = [f"key-{number}" for number in range(300)]
    for _ in range(count // 5 - 3):  # the API is cheaper than the command, which deletes the last few values
        await asyncio.to_thread(
            ApiClient(f"unix://{first.machine.path(SOCKET)}", {}).delete, "ledger", "values", keys.pop()
        )
    command = (await ledger_finding(first))["remedy"].rpartition(", ")[2]
    while await ledger_finding(first):
        await first.machine.run(*command.replace("KEY", keys.pop()).split())
    assert await asyncio.to_thread(
        ApiClient(f"unix://{first.machine.path(SOCKET)}", {}).put, 1, "ledger", "values", "new"
    )
