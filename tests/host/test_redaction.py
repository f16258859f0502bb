"""Redacted text contains no known secret, and nothing that looks like one."""

from __future__ import annotations

import random
import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kairos_core.config import parse_config
from kairos_core.config.sections import K3s
from kairos_core.crypto.token import format_token, new_token
from kairos_core.host.redaction import MIN_SECRET_LENGTH, REDACTION, hide, redacted, secrets_in, with_parts

TOKEN = new_token(random.Random(7).choice)
KEY = "-----BEGIN EC PRIVATE KEY-----\nMHcCAQEEIB\nabc=\n-----END EC PRIVATE KEY-----"


@given(st.text(), st.text(min_size=MIN_SECRET_LENGTH), st.text())
def test_every_occurrence_of_a_known_secret_is_redacted(before: str, secret: str, after: str) -> None:
    text = redacted(f"{before}{secret}{after}", [secret])
    assert secret not in text or secret in REDACTION * len(text)


def test_a_secret_that_contains_another_secret_is_fully_redacted() -> None:
    assert redacted("a hush-hush-more b", ["hush-hush", "hush-hush-more"]) == f"a {REDACTION} b"


@pytest.mark.parametrize(
    ("text", "secret"),
    [
        ("token K10abcdef0123456789::server:abcdef used", "abcdef0123456789::server"),
        ("join with H4sIAAAAAAAC/2xVzXKbPBS9+xQ8AW", "H4sIAAAAAAAC"),
        ("bootstrap abcdef.0123456789abcdef is new", "0123456789abcdef"),
        ("postgres://kairos:pass@word@db:5432/k3s", "pass@word"),
        ("Authorization: Bearer eyJhbGciOi.x.y", "eyJhbGciOi"),
        (f"key follows\n{KEY}\nand goes on", "MHcCAQEEIB"),
        ("-----BEGIN PRIVATE KEY-----\nMHcCAQEEIB (cut off)", "MHcCAQEEIB"),
        ("client-key-data: S0VZS0VZ", "S0VZS0VZ"),
        ("K3S_TOKEN=very-secret --debug", "very-secret"),
        ('{"password": "very secret", "user": "me"}', "very secret"),
        ("password='very secret' user=me", "very secret"),
    ],
)
def test_text_that_looks_like_a_secret_is_redacted_and_the_rest_is_kept(text: str, secret: str) -> None:
    clean = redacted(text)
    assert secret not in clean
    assert REDACTION in clean
    assert clean.split(REDACTION)[0] == text[: len(clean.split(REDACTION)[0])]


@pytest.mark.parametrize(
    "text", ["10.1.0.7 is node-1", "token: ", "2026-11-27T12:00:00 k3s is ready", "", "https://db:5432/k3s"]
)
def test_text_without_secrets_is_unchanged(text: str) -> None:
    assert redacted(text) == text


WORDS = ["x", "a-", "://:", ":", "secret", "token ", "K10a", "bearer ", "-----BEGIN ", "password='", "H4sI", "abc.d"]


@pytest.mark.parametrize("word", WORDS)
def test_redacting_a_very_long_word_is_fast(word: str) -> None:
    began = time.process_time()
    redacted(f"://{word * 100_000}")
    assert time.process_time() - began < 5, "took seconds of CPU time instead of milliseconds"


def test_all_secrets_in_a_configuration_are_collected() -> None:
    text = f"""
p2p:
  network_token: {format_token(TOKEN)}
  auto: {{ha: {{enable: true, external_db: "mysql://me:hush@db/k"}}}}
k3s: {{args: ["--debug-me"], env: {{SOME: hidden-away}}}}
"""
    config = parse_config([("kairos.yaml", text)])
    found = secrets_in(config) | secrets_in(TOKEN)
    assert {format_token(TOKEN), "mysql://me:hush@db/k", "hidden-away", TOKEN.otp.dht.key, TOKEN.room} <= found
    assert "kairos" not in found, "the network's name is no secret"


@pytest.mark.parametrize("password", ["q8Zr/Xk2+Lm9", "p@ss:word/1"])
def test_a_database_password_is_hidden_in_its_address_and_alone(password):
    flag = f"--datastore-endpoint=mysql://kine:{password}@tcp(db:3306)/k3s"
    assert redacted(flag) == "--datastore-endpoint=mysql://***@tcp(db:3306)/k3s"
    assert redacted(f"rejected {password}", with_parts([flag])) == "rejected ***"


def test_the_value_of_a_flag_and_the_password_of_a_join_token_are_hidden_alone():
    known = with_parts(["--etcd-s3-secret-key=wJalrXUtnFEMI", f"K10{'a' * 64}::server:0123456789"])
    assert redacted("rejected wJalrXUtnFEMI and 0123456789", known) == "rejected *** and ***"


def shown_with(arguments: list[str], text: str) -> str:
    return redacted(text, with_parts(secrets_in(K3s(args=tuple(arguments)))))


@pytest.mark.parametrize(
    ("arguments", "text", "shown"),
    [
        (["--debug", "--secrets-encryption"], "needs --secrets-encryption", "needs --secrets-encryption"),
        (["--disable=traefik"], "--disable=traefik stops traefik", "--disable=*** stops traefik"),
        (["--disable traefik"], "--disable traefik, --disable=traefik", "--disable ***, --disable=***"),
        (["--cluster-domain", "shop.example"], "--cluster-domain=shop.example", "--cluster-domain=***"),
        (["--unknown=42"], "got --unknown=42", "got --unknown=***"),
        (["--unknown='a b' --more=c"], "got --unknown='a b' --more=c", "got --unknown=***"),
    ],
)
def test_only_the_values_of_arguments_are_hidden(arguments: list[str], text: str, shown: str) -> None:
    assert shown_with(arguments, text) == shown


@pytest.mark.parametrize(
    "arguments",
    [
        ["--token=hush-hush"],
        ["--token hush-hush"],
        ["--agent-token", "hush-hush"],
        ["--etcd-s3-access-key=hush-hush"],
        ["--etcd-s3-secret-key", "hush-hush"],
        ["--datastore-endpoint=postgres://kine:hush-hush@db/k3s"],
        ["--unknown", "hush-hush"],
    ],
)
def test_a_secret_among_the_arguments_is_hidden_without_its_flag(arguments: list[str]) -> None:
    assert shown_with(arguments, "rejected hush-hush") == "rejected ***"


@pytest.mark.parametrize(
    ("flag", "value"),
    [("--token", "--hush-hush"), ("-t", "--hush=hush"), ("--debug --vpn-auth", "--hush-hush"), ("--new", "-hush-hush")],
)
def test_a_value_that_looks_like_a_flag_is_hidden_whole(flag: str, value: str) -> None:
    assert shown_with([flag, value], f"rejected {value}") == "rejected ***"


@given(st.sampled_from("= "), st.text(min_size=1))
def test_any_value_of_an_unknown_flag_is_hidden(separator: str, value: str) -> None:
    entry = f"--unknown{separator}{value}"
    assert hide(entry, secrets_in(K3s(args=(entry,)))) == f"--unknown{separator}***"
