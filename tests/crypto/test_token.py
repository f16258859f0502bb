"""Tokens are written in EdgeVPN's format, and parsed with clear errors for damage from copying."""

from __future__ import annotations

import base64
import random
import re
from dataclasses import replace

import pytest
import yaml
from hypothesis import example, given
from hypothesis import strategies as st

from kairos_core import ConfigError
from kairos_core.crypto.token import KEY_ALPHABET, MAX_TOKEN, Token, format_token, new_token, parse_token

NEVER = 9223372036854775807
"""The interval in tokens from upstream Kairos' `kairos generate-token`, which never rotate."""


def edgevpn_token(interval: int = 9000, length: int = 43, key_length: int = 43, **further: object) -> str:
    """Write a token as EdgeVPN's library does: its keys, its marshal order, Go's YAML style."""
    key = (KEY_ALPHABET * 2)[:key_length]
    lines = [
        "otp:",
        "  dht:",
        f"    interval: {interval}",
        f"    key: {key}",
        f"    length: {length}",
        "  crypto:",
        f"    interval: {interval}",
        f"    key: {key[::-1]}",
        f"    length: {length}",
        "room: Q1k3YyIYJjVEqyoYoSKTYmZbUXMVIRu1kBMVWCTPWxD",
        "rendezvous: vTDUSUPIjEZqVBUmcYzvpTzzVlMPzEDRiXHRSZAGwXK",
        "mdns: nCfxkuAGvEWCPUqvSFNyzVVLZjhvDjPNdFKhUDBPRzI",
        "max_message_size: 20971520",
        *(f"{name}: {value}" for name, value in further.items()),
    ]
    return base64.b64encode(("\n".join(lines) + "\n").encode()).decode()


def predictable(seed: int = 1, **terms: int) -> Token:
    return new_token(random.Random(seed).choice, **terms)


def test_an_edgevpn_token_is_parsed() -> None:
    token = parse_token(edgevpn_token())
    assert token.otp.dht.interval == token.otp.crypto.interval == 9000
    assert token.otp.dht.key == KEY_ALPHABET[:43]
    assert token.otp.crypto.key == KEY_ALPHABET[:43][::-1]
    assert token.room == "Q1k3YyIYJjVEqyoYoSKTYmZbUXMVIRu1kBMVWCTPWxD"
    assert token.rendezvous.startswith("vTDUSUP")
    assert token.mdns.startswith("nCfxku")
    assert token.max_message_size == 20971520
    assert token.kairos is None


@pytest.mark.parametrize("key_length", [32, 43, 52])
@pytest.mark.parametrize("length", [32, 43, 44])
def test_token_fields_from_older_releases_are_parsed(key_length: int, length: int) -> None:
    token = parse_token(edgevpn_token(NEVER, length, key_length))
    assert (len(token.otp.dht.key), token.otp.dht.length, token.otp.dht.interval) == (
        key_length,
        length,
        NEVER,
    )


def test_unknown_token_fields_from_a_newer_release_are_ignored() -> None:
    assert parse_token(edgevpn_token(novelty="[1, 2]")).otp.dht.interval == 9000


@pytest.mark.parametrize("word", ["yes", "0123", "12345678901234567890", "1e5", "null", "2026-11-20", "~"])
def test_token_strings_are_not_converted_to_other_yaml_types(word: str) -> None:
    raw = base64.b64decode(edgevpn_token()).replace(b"Q1k3YyIYJjVEqyoYoSKTYmZbUXMVIRu1kBMVWCTPWxD", word.encode())
    assert parse_token(base64.b64encode(raw).decode()).room == word


def test_white_space_in_a_token_is_ignored() -> None:
    text = edgevpn_token()
    broken = "  " + "\n".join(text[n : n + 60] for n in range(0, len(text), 60)) + "\r\n"
    assert parse_token(broken) == parse_token(text)


def test_a_token_lists_its_kairos_section_before_the_edgevpn_fields() -> None:
    text = format_token(predictable(interval=360, quorum=3))
    assert "\n" not in text
    document = yaml.safe_load(base64.b64decode(text))
    assert list(document) == ["kairos", "otp", "room", "rendezvous", "mdns", "max_message_size"]
    assert list(document["otp"]) == ["dht", "crypto"]
    assert list(document["otp"]["dht"]) == ["interval", "key", "length"]
    assert document["max_message_size"] == 20 << 20
    assert document["kairos"] == {"version": 1, "quorum": 3, "check": document["kairos"]["check"]}
    assert len(document["kairos"]["check"]) == 8


def test_a_new_token_has_five_different_secrets_of_256_bits() -> None:
    token = predictable()
    keys = [token.otp.dht.key, token.otp.crypto.key, token.room, token.rendezvous, token.mdns]
    assert len(set(keys)) == 5
    assert all(len(key) == 43 and set(key) <= set(KEY_ALPHABET) for key in keys)
    assert (token.otp.dht.interval, token.otp.dht.length) == (3600, 43)
    assert len(set(KEY_ALPHABET)) == 62


@given(
    seed=st.integers(0, 2**32),
    interval=st.integers(1, NEVER),
    quorum=st.none() | st.integers(1, 1000),
)
@example(seed=0, interval=NEVER, quorum=None)
def test_a_token_round_trips_through_its_text_form(seed: int, interval: int, quorum: int | None) -> None:
    token = new_token(random.Random(seed).choice, interval, quorum)
    assert parse_token(format_token(token)) == token


def damaged(change: dict[str, object]) -> str:
    document = yaml.safe_load(base64.b64decode(edgevpn_token()))
    for path, value in change.items():
        *parents, last = path.split(".")
        part = document
        for parent in parents:
            part = part[parent]
        part[last] = value
    return base64.b64encode(yaml.safe_dump(document).encode()).decode()


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("", "the network token is empty"),
        (" \n\t", "the network token is empty"),
        ("not base64!", r"is not base64: '!' is at character 10 of 10"),
        ("b3RwOg", r"is incomplete: it has 6 characters, and some are missing"),
        ("öööö", "is not base64"),
        ("A" * (MAX_TOKEN + 1), f"has {MAX_TOKEN + 1} characters, more than {MAX_TOKEN}"),
        (base64.b64encode(b"otp: [").decode(), "is incomplete: it starts correctly, but a part is missing"),
        (base64.b64encode(b"\xff\xfe\xfd").decode(), "decoded content is not YAML"),
        (base64.b64encode(b"[" * 12_000).decode(), "decoded content is not YAML"),
        (base64.b64encode(b"just text").decode(), "holds no settings"),
        (base64.b64encode(b"room: x").decode(), "otp: field required"),
        (damaged({"otp.dht.interval": 0}), r"otp\.dht\.interval: input should be greater than 0"),
        (damaged({"otp.dht.interval": NEVER + 1}), r"otp\.dht\.interval"),
        (
            damaged({"otp.crypto.length": 45}),
            r"otp\.crypto\.length: input should be less than or equal to 44",
        ),
        (
            damaged({"otp.crypto.key": "k" * 15}),
            r"otp\.crypto\.key: string should have at least 16 characters",
        ),
        (damaged({"otp.crypto.key": "k" * 257}), r"otp\.crypto\.key"),
        (damaged({"kairos": {"version": 3}}), r"kairos\.version"),
        (damaged({"kairos": {"version": 2}}), r"kairos\.operator"),
        (damaged({"kairos": {"version": 1, "quorum": 3}}), "the network token is incomplete"),
        (damaged({"kairos": {"quorum": 0}}), r"kairos\.quorum"),
    ],
)
def test_the_error_for_a_damaged_token_explains_the_cause_and_the_fix(text: str, sentence: str) -> None:
    with pytest.raises(ConfigError, match=sentence) as caught:
        parse_token(text)
    assert "kairos generate-token" in str(caught.value)


@pytest.mark.parametrize("missing", [1, 2, 3, 4, 40])
def test_a_token_with_missing_characters_never_parses_to_different_values(missing: int) -> None:
    text = format_token(new_token(random.Random(1).choice, quorum=2))
    for start in range(0, len(text) - missing, 3):
        cut = text[:start] + text[start + missing :]
        try:
            token = parse_token(cut)
        except ConfigError as error:
            assert re.search("incomplete|damaged|not base64|not YAML", str(error))
        else:
            assert token == parse_token(text)


@pytest.mark.parametrize(
    ("dots", "sentence"),
    [("…", "was shortened at character 41"), ("...", "was shortened"), ("==", "more text follows")],
)
def test_a_shortened_or_concatenated_token_gets_a_specific_error(dots: str, sentence: str) -> None:
    text = format_token(new_token(random.Random(1).choice))
    with pytest.raises(ConfigError, match=sentence):
        parse_token(text[:40] + dots + text[60:])


def test_a_token_is_read_through_line_breaks_and_invisible_characters() -> None:
    text = format_token(new_token(random.Random(1).choice))
    assert parse_token(f"\ufeff{text[:80]}\u200b\r\n\u00a0{text[80:]}\n") == parse_token(text)


def test_error_messages_contain_no_part_of_the_token() -> None:
    for change in (
        {"otp.dht.interval": "S3CRET"},
        {"otp.crypto.length": "S3CRET"},
        {"otp.dht.key": ["S3CRET"]},
    ):
        with pytest.raises(ConfigError) as caught:
            parse_token(damaged(change))
        assert "S3CRET" not in str(caught.value)
        assert caught.value.__context__ is None


@given(st.text())
def test_random_text_is_rejected_with_a_config_error(text: str) -> None:
    with pytest.raises(ConfigError):
        parse_token(text)


@given(st.binary(max_size=600))
@example(b"!!python/object/apply:os.system ['true']")
@example(b"otp: &a {dht: *a, crypto: *a}")
@example(b"? [a]\n: b")
@example(b"otp: {dht: {interval: .inf, key: k}, crypto: {interval: 1, key: k}}")
def test_random_base64_is_rejected_with_a_config_error(raw: bytes) -> None:
    with pytest.raises(ConfigError):
        parse_token(base64.b64encode(raw).decode())


@given(position=st.integers(0, 10_000), byte=st.integers(0, 255))
def test_a_corrupted_edgevpn_token_raises_only_config_errors(position: int, byte: int) -> None:
    raw = bytearray(base64.b64decode(edgevpn_token()))
    raw[position % len(raw)] = byte
    try:
        token = parse_token(base64.b64encode(raw).decode())
    except ConfigError:
        return
    assert isinstance(token, Token)


def test_a_truncated_token_is_rejected_wherever_it_was_cut() -> None:
    text = format_token(predictable(quorum=15))
    for length in range(len(text)):
        with pytest.raises(ConfigError, match=r"Copy (it|the whole token) again"):
            parse_token(text[:length])


def test_a_truncated_edgevpn_token_keeps_all_its_keys_or_is_rejected() -> None:
    text = edgevpn_token()
    for length in range(len(text)):
        try:
            token = parse_token(text[:length])
        except ConfigError:
            continue
        assert replace(token, max_message_size=20971520) == parse_token(text)


@given(position=st.integers(0, 10_000), byte=st.integers(0, 255))
def test_one_wrong_byte_in_a_kairos_token_is_detected_or_harmless(position: int, byte: int) -> None:
    token = predictable(quorum=15)
    raw = bytearray(base64.b64decode(format_token(token)))
    head = len("kairos:")  # without it, it would be a token of EdgeVPN
    raw[head + position % (len(raw) - head)] = byte
    try:
        assert parse_token(base64.b64encode(raw).decode()) == token
    except ConfigError:
        return


@pytest.mark.parametrize(("terms", "expected"), [((2, 2), 2), ((3, 4), 4), ((3, 5), 5), ((3, None), 5), ((3, 9), 5)])
def test_the_expected_node_count_comes_from_the_token(terms: tuple[int, int | None], expected: int) -> None:
    quorum, nodes = terms
    token = parse_token(format_token(new_token(random.Random(1).choice, quorum=quorum, nodes=nodes)))
    assert token.kairos is not None
    assert token.kairos.expected == expected
