from secrets import token_bytes

import pytest

from kairos_core.cluster.view import NodeEntry, View
from kairos_core.cluster.view_builder import read_view
from kairos_core.ledger.buckets import SECRETS
from kairos_core.model import PeerId
from kairos_core.node.sealed_secrets import SealedSecrets

CLUSTER = "kairos-1"


@pytest.fixture
async def three(world):
    """Three connected nodes, and the `SealedSecrets` of each."""
    peers = [await world.peer(name) for name in ("master", "worker", "other")]
    await world.meet(*peers)
    return peers, [SealedSecrets(peer.driver, token_bytes) for peer in peers]


def view_of(peers, vaults) -> View:
    nodes = {p.id: NodeEntry(p.id, seal_key=v.public_key) for p, v in zip(peers, vaults, strict=True)}
    return View(me=peers[0].id, nodes=nodes)


def place(author) -> str:
    return f"{CLUSTER}/join-token/{author.id}"


async def test_only_the_recipients_and_the_author_can_decrypt_a_secret(three):
    (master, worker, other), vaults = three
    vaults[0].share(CLUSTER, "join-token", "hush", [worker.id], view_of(*three))
    for peer in (worker, other):
        await peer.until(lambda peer=peer: peer.reads(SECRETS, place(master)) is not None)
    opened = [vault.open(CLUSTER, "join-token", [master.id]) for vault in vaults]
    assert opened == ["hush", "hush", None]
    assert "hush" not in repr(master.driver.get(SECRETS, place(master)))


async def test_nothing_is_remembered_about_the_peers_that_ask_for_a_secret(three):
    (master, worker, _), (vault, *_) = three
    vault.share(CLUSTER, "join-token", "hush", [worker.id], view_of(*three))
    before = repr(vars(vault))
    assert not vault.is_recipient(CLUSTER, "join-token", master.id, PeerId(bytes(32)))
    assert repr(vars(vault)) == before


async def test_an_unchanged_secret_is_not_encrypted_again(three):
    (master, worker, other), (vault, *_) = three
    view = view_of(*three)

    def shared(text: str, *to) -> bytes:
        vault.share(CLUSTER, "join-token", text, [peer.id for peer in to], view)
        return master.driver.get(SECRETS, place(master)).id

    first = shared("hush", worker)
    assert shared("hush", worker) == first
    assert shared("hush", worker, other) != first, "a further recipient"
    second = shared("hush", worker)
    assert second != first, "a recipient less"
    assert shared("changed", worker) != second


async def test_an_empty_secret_is_published_only_to_delete_an_earlier_secret(three):
    (master, worker, _), (vault, *_) = three
    view = view_of(*three)
    vault.share(CLUSTER, "join-token", "", [worker.id], view)
    assert master.driver.get(SECRETS, place(master)) is None
    vault.share(CLUSTER, "join-token", "hush", [worker.id], view)
    vault.share(CLUSTER, "join-token", "", [worker.id], view)
    assert vault.open(CLUSTER, "join-token", [master.id]) == ""


async def test_a_secret_copied_to_another_ledger_key_cannot_be_decrypted(three):
    (master, worker, _), vaults = three
    vaults[0].share(CLUSTER, "join-token", "hush", [worker.id], view_of(*three))
    sealed = master.reads(SECRETS, place(master))
    worker.driver.publish(SECRETS, f"{CLUSTER}/join-token/{worker.id}", sealed)
    worker.driver.publish(SECRETS, f"kairos-2/join-token/{worker.id}", sealed)
    assert vaults[1].open(CLUSTER, "join-token", [worker.id]) is None
    assert vaults[1].open("kairos-2", "join-token", [worker.id]) is None
    assert worker.drops == {"unseal": 2}


@pytest.mark.parametrize("value", [5, [], {}, {"to": 1}, {"to": {}, "by": b"", "text": b""}, b"bytes"])
async def test_a_malformed_sealed_secret_is_ignored(world, value):
    peer = await world.peer("one")
    peer.driver.publish(SECRETS, place(peer), value)
    assert SealedSecrets(peer.driver, token_bytes).open(CLUSTER, "join-token", [peer.id]) is None


async def test_a_secret_that_cannot_be_decrypted_is_ignored_and_counted(world):
    peer = await world.peer("one")
    vault = SealedSecrets(peer.driver, token_bytes)
    vault.share(CLUSTER, "join-token", "hush", [], View(me=peer.id))
    sealed = peer.reads(SECRETS, place(peer))
    for broken in ({"by": bytes(32)}, {"by": b"short"}, {"text": b""}, {"to": dict.fromkeys(sealed["to"], b"")}):
        peer.driver.publish(SECRETS, place(peer), sealed | broken)
        assert vault.open(CLUSTER, "join-token", [peer.id]) is None
    assert peer.drops == {"unseal": 4}


async def test_if_several_authors_publish_a_secret_the_first_listed_author_wins(three):
    (master, worker, other), vaults = three
    view = view_of(*three)
    vaults[0].share(CLUSTER, "join-token", "of the master", [other.id], view)
    vaults[1].share(CLUSTER, "join-token", "of the worker", [other.id], view)
    await other.until(lambda: all(other.reads(SECRETS, place(peer)) for peer in (master, worker)))
    assert vaults[2].open(CLUSTER, "join-token", [master.id, worker.id]) == "of the master"
    assert vaults[2].open(CLUSTER, "join-token", [worker.id, master.id]) == "of the worker"
    assert vaults[2].open(CLUSTER, "join-token", [other.id, worker.id]) == "of the worker"


@pytest.mark.parametrize("seal_key", [bytes(32), b"\x01" + bytes(31), bytes(31), b"", None, 5])
async def test_a_member_with_an_invalid_encryption_key_is_omitted_from_the_node_list(world, seal_key):
    evil = await world.peer("evil")
    evil.write("peers", {"network_id": "kairos", "name": "evil", "kind": "node", "seal_key": seal_key})
    view = read_view(evil.driver.entries(), evil.id, frozenset(), "kairos")
    assert not view.nodes
