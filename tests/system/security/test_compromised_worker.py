"""A worker's files have no secret of the masters, and its agent cannot change the cluster's roles or generation."""

import asyncio
import base64
import json
from collections.abc import Iterator, Mapping
from typing import Any

import pytest

from kairos_core.crypto.identity import Identity
from kairos_core.crypto.keyring import Keyring
from kairos_core.crypto.seal import open_sealed
from kairos_core.crypto.token import parse_token
from kairos_core.gossip.wire import tag_of
from kairos_testing.agents import Agent, Network, Status, agree, install_engine, launch, until
from kairos_testing.lab import Lab

pytestmark = pytest.mark.system

FORMED = 60.0
"""Timeout in seconds for a cluster to form. It takes 5 s on an idle machine."""


def all_ready(seen: list[Status]) -> bool:
    return all(status["me"]["engine"] == "ready" for status in seen)


async def opened(agent: Agent, network: Network) -> Mapping[str, str]:
    """Decrypt every ledger secret that is sealed to an agent, with the identity on its disk."""
    identity = Identity(agent.machine.path("/var/lib/kairos/identity").read_bytes())
    network_key = Keyring(parse_token(network.token)).network
    me, key = tag_of(identity.peer_id, network_key).hex(), identity.exchange_key("seal")
    listed = json.loads((await agent.machine.run("kairos", "ledger", "get", "secrets", "--json")).stdout)

    def texts() -> Iterator[tuple[str, str]]:
        for place, sealed in listed.items():
            text = open_sealed(me, key, from_json(sealed), network_key + place.encode())
            if text is not None:
                yield place.split("/")[1], text.decode()

    return dict(texts())


def from_json(sealed: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a sealed secret as it is in the ledger: JSON has its bytes in base64."""
    to = {name: base64.b64decode(wrapped) for name, wrapped in sealed["to"].items()}
    return {"to": to, "by": base64.b64decode(sealed["by"]), "text": base64.b64decode(sealed["text"])}


async def cluster(lab: Lab, network: Network) -> list[Agent]:
    """Return the agents of a ready cluster: the worker, then two masters."""
    install_engine(lab)
    await asyncio.gather(*[lab.add(f"node-{number + 1}") for number in range(3)])
    agents = await launch(lab.machines, network)
    before = await until(agents, all_ready, FORMED, "a cluster with two masters")
    [worker] = [a for a, status in zip(agents, before, strict=True) if status["me"]["role"] == "worker"]
    return [worker, *(agent for agent in agents if agent is not worker)]


async def roles(agents: list[Agent]) -> list[tuple[str, str]]:
    """Return the cluster and the role of each agent, once all are ready."""
    seen = await until(agents, all_ready, FORMED, "all are ready")
    return [(status["cluster_id"], status["me"]["role"]) for status in seen]


async def is_refused(agent: Agent, *command: str) -> bool:
    return (await agent.machine.run("kairos", *command, check=False)).code == 1


@pytest.mark.timeout(300)
async def test_a_worker_has_no_secret_of_the_masters_and_cannot_change_the_cluster(lab: Lab) -> None:
    network = Network.new(3, 1)
    agents = await cluster(lab, network)
    await it_has_neither_the_server_token_nor_the_kubeconfig(agents, network)
    await it_cannot_start_a_new_cluster_generation(agents)
    await it_cannot_promote_itself_to_master(agents, network)


async def it_has_neither_the_server_token_nor_the_kubeconfig(agents: list[Agent], network: Network) -> None:
    worker, *masters = agents
    await until(agents, agree, FORMED, "each has all that was sealed")

    # The password is what follows the last colon: K10<hash>::server:<password>.
    tokens = [agent.machine.path("/var/lib/rancher/k3s/server/token").read_text().strip() for agent in masters]
    [password] = {token.rpartition(":")[2] for token in tokens}
    assert len(password) >= 32
    disk = worker.machine.directory / "disk"
    files = [file for file in disk.rglob("*") if file.is_file() and not file.is_symlink()]
    assert disk / "var/lib/kairos/identity" in files
    assert [file for file in files if password.encode() in file.read_bytes()] == []
    shared = await opened(worker, network)
    assert set(shared) == {"worker-token"}
    assert password not in shared["worker-token"]
    assert set(await opened(masters[0], network)) >= {"server-token", "kubeconfig"}


async def it_cannot_promote_itself_to_master(agents: list[Agent], network: Network) -> None:
    worker, master, _ = agents
    before = await roles(agents)
    assert await is_refused(worker, "role", "set", worker.name, "master/ha")
    assert await is_refused(worker, "role", "set", master.name, "none")
    await worker.stop()
    worker.configure(network.cloud_config(role="master/ha"))
    await worker.start()
    await until(agents, all_ready, FORMED, "the worker is back")
    await asyncio.sleep(3)  # check that nothing happens
    assert await roles(agents) == before


async def it_cannot_start_a_new_cluster_generation(agents: list[Agent]) -> None:
    before = await roles(agents)
    assert await is_refused(agents[0], "cluster", "new-generation", "--yes", "--force")
    await asyncio.sleep(3)
    assert await roles(agents) == before
