"""`PeerNames` replaces short peer ids with machine names."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from kairos_core.ledger.buckets import PEERS
from kairos_core.model import PeerId
from kairos_core.node.peer_names import PeerNames

ONE, TWO = PeerId(b"1" * 32), PeerId(b"2" * 32)


def entry(peer: PeerId, content: object) -> Any:
    return SimpleNamespace(bucket=PEERS, key=str(peer), author=peer, decoded=lambda: content)


def test_only_a_short_id_that_is_a_separate_word_becomes_a_name() -> None:
    names = PeerNames()
    names.note(entry(ONE, {"name": "node-1"}), stands=True)
    assert (
        names.insert(f"{ONE.short} asks {ONE.short}: {TWO.short} starting")
        == f"node-1 asks node-1: {TWO.short} starting"
    )
    deliberate = f"node-1 ({ONE.short}), kairos admit {ONE}, /{ONE.short}, {ONE.short}.kairos"
    assert names.insert(deliberate) == deliberate


def test_two_machines_with_one_name_keep_their_ids_until_one_leaves() -> None:
    names, second = PeerNames(), entry(TWO, {"name": "pi"})
    names.note(entry(ONE, {"name": "pi"}), stands=True)
    names.note(second, stands=True)
    assert names.insert(ONE.short) == ONE.short
    assert names.insert(names.describe(ONE)) == f"pi ({ONE.short})"
    names.note(second, stands=False)
    assert names.insert(names.describe(ONE)) == "pi"
    assert names.insert(f"{ONE.short} {TWO.short}") == f"pi {TWO.short}"


@pytest.mark.parametrize("content", [{"name": "a; reboot"}, {"name": "-f"}, {"name": "a" * 99}, {"name": 1}, [], None])
def test_an_unsafe_or_invalid_name_is_not_inserted(content: object) -> None:
    names = PeerNames()
    names.note(entry(ONE, content), stands=True)
    assert names.insert(ONE.short) == ONE.short
