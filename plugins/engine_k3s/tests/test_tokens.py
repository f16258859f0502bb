"""Choosing the join token for k3s' next start."""

from __future__ import annotations

import pytest
from kairos_engine_k3s.tokens import TokenState, authority, next_token, password, shared_token, token_in

HASH, OTHER = "a" * 64, "b" * 64


def full(secret: str, digest: str = HASH) -> str:
    return f"K10{digest}::server:{secret}"


def test_a_token_splits_into_a_password_and_an_optional_ca_hash() -> None:
    assert (password(full("T:0")), authority(full("T:0"))) == ("T:0", HASH)
    for short in ("T0", "K10abc", "K10abc::server:pw", ""):
        assert (password(short), authority(short)) == (short, "")


@pytest.mark.parametrize(
    ("given", "found", "memory", "token"),
    [
        ("", full("T0"), TokenState(), ""),  # no token in the plan: k3s reads its own
        ("T0", "", TokenState(), "T0"),  # the first start
        ("T0", full("T0"), TokenState("T0", "", "T0"), "T0"),  # an agent that starts again
        ("T0", full("T1"), TokenState("T0", full("T0"), "T0"), full("T1")),  # rotated here
        ("T0", full("T1"), TokenState("T0", full("T1"), full("T1")), full("T1")),  # the plan is still outdated
        (full("T1"), full("T1"), TokenState("T0", full("T1"), full("T1")), full("T1")),  # the plan has caught up
        (full("T1"), full("T0"), TokenState("T0", full("T0"), "T0"), full("T1")),  # rotated elsewhere
        (full("T1"), full("T0"), TokenState("T0", "", "T0"), full("T1")),
        (full("T1"), full("T0"), TokenState(full("T1"), full("T0"), full("T1")), full("T1")),  # not yet started with it
        (full("T1"), full("T1"), TokenState(full("T1"), full("T0"), full("T1")), full("T1")),  # started with it
        (full("T1"), full("T2"), TokenState(full("T1"), full("T1"), full("T1")), full("T2")),
        (full("T2"), full("T0"), TokenState(full("T1"), full("T0"), full("T1")), full("T2")),
        (full("T0", OTHER), full("T0"), TokenState(full("T0"), full("T0"), full("T0")), full("T0", OTHER)),
        (full("T0"), "", TokenState("", "", ""), full("T0")),
    ],
)
def test_the_most_recently_changed_join_token_is_chosen(given: str, found: str, memory: TokenState, token: str) -> None:
    assert next_token(given, found, memory) == token


@pytest.mark.parametrize(
    ("found", "memory", "token"),
    [
        (full("T0"), TokenState(), full("T0")),
        (full("T0"), TokenState("T0", full("T0"), "T0"), full("T0")),
        (full("T0"), TokenState(full("T1"), full("T0"), full("T1")), full("T1")),  # received, not yet in use
        (full("T2"), TokenState(full("T1"), full("T0"), full("T1")), full("T2")),  # rotated here meanwhile
        (full("T0"), TokenState("T1", full("T0"), "T1"), full("T0")),  # no CA hash, so it cannot be verified
    ],
)
def test_other_nodes_get_the_join_token_that_k3s_will_use_at_its_next_start(
    found: str, memory: TokenState, token: str
) -> None:
    assert shared_token(found, memory) == token


def test_only_a_complete_token_file_has_a_token() -> None:
    text = f"{full('a password')}\n"
    assert token_in(text) == full("a password")
    for size in range(len(text)):
        assert token_in(text[:size]) == ""
        assert token_in(text[:size].ljust(len(text), "\0")) == ""
    assert token_in(text.replace("pass", "\0" * 4)) == ""


def test_the_saved_token_state_is_restored_unless_it_is_damaged() -> None:
    memory = TokenState("a", "b", "c", "d")
    assert TokenState.decode(memory.encode()) == memory
    for damaged in (None, "", "{", "[]", "{}", '{"given": "a"}', "null"):
        assert TokenState.decode(damaged) == TokenState()


def test_the_token_state_repr_shows_no_token() -> None:
    assert "hush" not in repr(TokenState("hush-1", "hush-2", "hush-3", "https://hush:6443"))
