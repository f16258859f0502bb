"""A node reads the join tokens that masters share."""

from dataclasses import replace
from secrets import token_bytes

import pytest

from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.joining.join_token_versions import JoinToken
from kairos_core.cluster.joining.secret_distribution import JOIN_TOKEN, SERVER_TOKEN, WORKER_TOKEN
from kairos_core.cluster.view import NodeEntry, View
from kairos_core.node.join_tokens import JoinTokens
from kairos_core.node.sealed_secrets import SealedSecrets
from kairos_core.settings import SecretStr

CLUSTER = "kairos-1"


@pytest.fixture
async def read(world):
    """Return a function that shares secrets from the first master, and returns what the second node reads."""
    first, second = await world.peer("first"), await world.peer("second")
    await world.meet(first, second)
    vaults = {peer.id: SealedSecrets(peer.driver, token_bytes) for peer in (first, second)}
    nodes = {peer: NodeEntry(peer, seal_key=vault.public_key) for peer, vault in vaults.items()}
    view = View(first.id, nodes=nodes, alive=frozenset(nodes))

    async def reading(*, serves: bool, **secrets: str) -> JoinTokens:
        for name, text in secrets.items():
            vaults[first.id].share(CLUSTER, name.replace("_", "-"), text, [second.id], view)
        mine = vaults[second.id]
        names = [name.replace("_", "-") for name in secrets]
        await second.until(lambda: all(mine.open(CLUSTER, name, [first.id]) is not None for name in names))
        decision = Decision(CLUSTER, first.id, "1", (second.id,) if serves else (), 1)
        found = JoinTokens.read(mine, replace(view, me=second.id), decision)
        return replace(found, of_masters=list(found.of_masters.values()))

    return reading


async def test_a_master_uses_the_server_token_only_together_with_the_worker_token(read):
    assert (await read(serves=True, server_token="masters")).of_masters == []
    whole = await read(serves=True, worker_token="workers")
    assert whole == JoinTokens([JoinToken(SecretStr("masters"))], SecretStr("workers"))


async def test_the_most_recently_rotated_join_token_wins(read):
    found = await read(serves=True, server_token="first", worker_token="workers", join_token="1\nsecond")
    assert found.of_masters == [JoinToken(SecretStr("second"), 1)]


async def test_a_worker_joins_with_the_cluster_token_if_there_is_only_one(read):
    assert await read(serves=False, join_token="one") == JoinTokens([JoinToken(SecretStr("one"))], None)


async def test_a_worker_reads_the_worker_token(read):
    assert await read(serves=False, worker_token="workers") == JoinTokens([], SecretStr("workers"))


def test_the_secret_names_in_the_ledger_do_not_change():
    assert (SERVER_TOKEN, WORKER_TOKEN, JOIN_TOKEN) == ("server-token", "worker-token", "join-token")
