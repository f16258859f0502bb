"""The findings about members that disagree on the operator key."""

from pathlib import Path

import pytest

from kairos_app.health.operator_keys import ADDING_A_KEY, Difference, KeyComparison
from kairos_core.cluster.view import NodeEntry, View
from kairos_core.model import PeerId, Severity

A, B, C, LAPTOP, KEY = (PeerId(bytes([number]) * 32) for number in range(1, 6))
NODES = {
    A: NodeEntry(A, "a"),
    B: NodeEntry(B, "b"),
    C: NodeEntry(C, "c"),
    LAPTOP: NodeEntry(LAPTOP, "laptop", "operator"),
}
NO_KEY = Difference.NO_KEY
OTHER_KEY = Difference.OTHER_KEY


def compared(me: PeerId, key: PeerId | None, differences: dict[PeerId, Difference], *dead: PeerId) -> KeyComparison:
    view = View(me, nodes=NODES, alive=frozenset(NODES) - set(dead))
    return KeyComparison(view=view, key=key, differences=differences)


def said(comparison: KeyComparison) -> list[tuple[Severity, str]]:
    return [(each.verdict, each.message.partition(", so ")[0]) for each in comparison.examine()]


@pytest.mark.parametrize("key", [KEY, None])
def test_members_that_agree_cause_no_finding(key: PeerId | None) -> None:
    assert said(compared(A, key, {})) == []


def test_each_machine_is_named_even_if_it_is_offline_and_a_bridge_is_only_a_note() -> None:
    assert said(compared(A, KEY, {B: NO_KEY, C: OTHER_KEY, LAPTOP: NO_KEY}, C)) == [
        (Severity.WRONG, "b has no operator key"),
        (Severity.WRONG, "c has another operator key than this machine"),
        (Severity.NOTE, "the bridge laptop has no operator key"),
    ]


def test_a_bridge_that_has_ended_is_not_named() -> None:
    assert said(compared(A, KEY, {LAPTOP: NO_KEY}, LAPTOP)) == []


def test_a_member_without_a_key_names_the_machines_with_one_and_those_without() -> None:
    assert said(compared(A, None, {B: OTHER_KEY})) == [
        (Severity.WRONG, "this machine has no operator key, but b has one; c has none either")
    ]
    assert said(compared(LAPTOP, None, dict.fromkeys((A, B, C), OTHER_KEY))) == [
        (Severity.NOTE, "this bridge has no operator key, but a, b, c have one")
    ]
    assert said(compared(A, None, {LAPTOP: OTHER_KEY})) == [
        (Severity.NOTE, "the bridge laptop has an operator key, but the machines have none")
    ]


def test_a_hostile_name_is_not_printed() -> None:
    view = View(A, nodes=NODES | {B: NodeEntry(B, "b\x1b[2J; rm")})
    assert "\x1b" not in KeyComparison(view=view, key=KEY, differences={B: NO_KEY}).describe_machines()


def test_the_masters_differ_only_if_no_live_one_agrees() -> None:
    assert compared(LAPTOP, KEY, {A: OTHER_KEY}).shared_by({A, B}) is None
    assert compared(LAPTOP, KEY, {A: OTHER_KEY}, B).shared_by({A, B}) is OTHER_KEY
    assert compared(LAPTOP, KEY, {A: OTHER_KEY}, A).shared_by({A}) is None
    assert compared(LAPTOP, KEY, {A: OTHER_KEY, B: NO_KEY}).shared_by({A, B}) is NO_KEY


def test_the_procedure_that_messages_name_is_in_the_manual() -> None:
    heading = ADDING_A_KEY.split('"')[1]
    assert f"\n## {heading}\n" in (Path(__file__).parents[2] / "docs/how-to/operator-key.md").read_text()
