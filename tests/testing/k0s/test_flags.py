from __future__ import annotations

import contextlib
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kairos_testing.k0s.flags import FLAGS, K0sOptions, K0sUsageError, parse
from kairos_testing.k0s.places import K0sPlaces, Refused, read_config


@pytest.mark.parametrize("argv", [["--config=/a"], ["--config", "/a"], ["-c", "/a"], ["-c/a"], ["-c=/a"]])
def test_a_k0s_flag_value_is_parsed_in_every_syntax(argv: list[str]) -> None:
    assert parse("controller", argv).value("config") == "/a"


@pytest.mark.parametrize(
    ("command", "argv", "message"),
    [
        ("controller", ["--foo"], "unknown flag: --foo"),
        ("worker", ["--enable-worker"], "unknown flag: --enable-worker"),
        ("worker", ["--config=/a"], "unknown flag: --config"),
        ("token", ["create", "--token-file=a"], "unknown flag: --token-file"),
        ("worker", ["-x"], "unknown shorthand flag: 'x' in -x"),
        ("controller", ["--config"], "flag needs an argument: --config"),
        (
            "controller",
            ["--enable-worker=maybe"],
            'invalid argument "maybe" for "--enable-worker" flag: strconv.ParseBool: parsing "maybe": invalid syntax',
        ),
    ],
)
def test_invalid_arguments_get_the_error_messages_of_k0s(command: str, argv: list[str], message: str) -> None:
    with pytest.raises(K0sUsageError) as caught:
        parse(command, argv)
    assert str(caught.value) == message


def test_positional_arguments_may_come_between_flags_and_list_flags_accumulate() -> None:
    options = parse("worker", ["--labels=a=b,c=d", "a-token", "--labels", "e=f"])
    assert (options.words, options.given["labels"]) == (["a-token"], ["a=b", "c=d", "e=f"])


def test_the_last_value_of_a_kubelet_flag_wins() -> None:
    options = parse("worker", ["--kubelet-extra-args=--node-ip=1.2.3.4 --v=2 --v=3"])
    assert (options.kubelet("v"), options.kubelet("node-ip"), options.kubelet("port", "1")) == ("3", "1.2.3.4", "1")


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("spec: {api: {adress: 10.0.0.1}}", 'unknown field "adress"'),
        ("spec: {storage: {type: sqlite}}", 'Unsupported value: "sqlite"'),
        ("kind: Cluster", "unknown kind Cluster"),
        (
            "spec: {api: {externalAddress: a}, network: {nodeLocalLoadBalancing: {enabled: true}}}",
            "cannot be used with externalAddress",
        ),
    ],
)
def test_the_fake_rejects_a_k0s_yaml_that_real_k0s_rejects(tmp_path: Path, text: str, reason: str) -> None:
    file = tmp_path / "k0s.yaml"
    file.write_text(text)
    options = K0sOptions(given={"config": [str(file)]})
    with pytest.raises(Refused, match=reason):
        read_config(K0sPlaces(tmp_path, tmp_path), options)


@given(st.sampled_from(sorted(FLAGS)), st.lists(st.text(max_size=20), max_size=6))
def test_any_k0s_command_line_parses_or_raises_a_usage_error(command: str, argv: list[str]) -> None:
    with contextlib.suppress(K0sUsageError):
        parse(command, argv)
