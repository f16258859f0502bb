import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from kairos_discovery_dht.bencode import MAX_DEPTH, Value, decode, encode

VALUES: st.SearchStrategy[Value] = st.recursive(
    st.binary(max_size=20) | st.integers(-(1 << 63), (1 << 63) - 1),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.binary(max_size=8), inner, max_size=4),
    max_leaves=6,
)


def test_the_bep_3_examples_are_decoded_and_encoded() -> None:
    for raw, value in {
        b"4:spam": b"spam",
        b"i-3e": -3,
        b"l4:spam4:eggse": [b"spam", b"eggs"],
        b"d3:cow3:moo4:spam4:eggse": {b"cow": b"moo", b"spam": b"eggs"},
    }.items():
        assert (decode(raw), encode(value)) == (value, raw)


@given(VALUES)
def test_decoding_an_encoded_value_returns_the_original_value(value: Value) -> None:
    assert decode(encode(value)) == value


@given(st.binary(max_size=60) | st.text("dlie0123456789:-", max_size=60).map(str.encode))
@example(b"l" * 1200)
@example(b"d" * 1200)
@example(b"i" + b"9" * 1000 + b"e")
@example(b"99999999:")
@example(b"i1_0e")
@example(b"d1:b0:1:a0:e")
def test_the_decoder_accepts_only_canonical_encodings(raw: bytes) -> None:
    try:
        value = decode(raw)
    except ValueError:
        return
    assert encode(value) == raw


def test_deep_nesting_is_rejected_before_the_stack_overflows() -> None:
    assert decode(b"l" * MAX_DEPTH + b"e" * MAX_DEPTH)
    with pytest.raises(ValueError, match="deeper"):
        decode(b"l" * (MAX_DEPTH + 1) + b"e" * (MAX_DEPTH + 1))
