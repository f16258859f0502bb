"""The numbering of join tokens, and the choice of the newest."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kairos_core import SecretStr
from kairos_core.cluster.joining.join_token_versions import JoinToken, newest, own_token
from kairos_core.model import PeerId

A, B, C = (PeerId(bytes([n]) * 32) for n in range(1, 4))


def token(text: str, rotation: int = 0) -> JoinToken:
    return JoinToken(SecretStr(text), rotation)


@given(st.text(min_size=1), st.integers(0, 999_999_999))
def test_a_join_token_round_trips_through_its_encoding(text: str, rotation: int) -> None:
    sealed = token(text, rotation).encode()
    read = JoinToken.decode(sealed)
    assert read.encode() == sealed
    if rotation:
        assert read == token(text, rotation)


def test_a_join_token_that_was_never_rotated_has_no_rotation_number() -> None:
    assert token("K10ab::server:pw").encode() == "K10ab::server:pw"
    assert JoinToken.decode('{"controller": "a"}') == token('{"controller": "a"}')


@pytest.mark.parametrize("sealed", ["0\nK10", "-1\nK10", "1234567890\nK10", "K10\n1", "\n", "1"])
def test_text_without_a_valid_rotation_number_is_decoded_as_a_plain_token(sealed: str) -> None:
    assert JoinToken.decode(sealed) == token(sealed)


@pytest.mark.parametrize(
    ("before", "others", "number"),
    [
        (None, [], 0),  # the first master
        (None, [token("T1")], 0),  # a further one
        (token("T1"), [token("T1")], 0),  # nothing is new
        (token("T0"), [token("T0"), token("T0")], 1),  # rotated here
        (token("T0", 2), [token("T0", 2)], 3),  # and again
        (token("T0"), [token("T1", 1), token("T0")], 1),  # started with what another has rotated
        (token("T0", 1), [token("T1")], 2),  # rotated back to what another still has
        (token("T1", 1), [token("T0")], 1),
        (token("T1"), [token("T1", 1)], 1),
        (None, [token("T0", 4)], 0),  # an old disk numbers nothing
    ],
)
def test_a_master_assigns_a_rotation_number_to_its_own_join_token(
    before: JoinToken | None, others: list[JoinToken], number: int
) -> None:
    assert own_token(SecretStr("T1"), before, others) == token("T1", number)


def test_the_join_token_with_the_latest_rotation_number_wins() -> None:
    assert newest({}, A, A) is None
    assert newest({A: token("a"), B: token("b", 1), C: token("c")}, A, A) == token("b", 1)
    assert newest({A: token("a", 1), B: token("b")}, A, A) == token("a", 1)


def test_among_equally_new_join_tokens_the_first_masters_token_is_preferred() -> None:
    assert newest({A: token("a"), B: token("b"), C: token("c")}, A, C) == token("c")
    assert newest({A: token("a"), B: token("b"), C: token("c")}, B, B) == token("a")


def test_a_join_token_does_not_appear_in_any_repr() -> None:
    assert "secret" not in repr(token("secret", 1))
