from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kairos_engine_k3s.arguments import merge_arguments, parse_arguments, take_secrets

from kairos_sdk.service.arguments import Argument


@pytest.mark.parametrize(
    ("items", "expected"),
    [
        (["--debug"], "--debug"),
        (["--node-ip=10.0.0.1"], "--node-ip=10.0.0.1"),
        (["--node-ip 10.0.0.1"], "--node-ip=10.0.0.1"),
        (["--node-ip", "10.0.0.1"], "--node-ip=10.0.0.1"),
        (["-i 10.0.0.1", "-debug"], "--node-ip=10.0.0.1 --debug"),
        (["-v 3"], "-v=3"),
        (["--node-label 'a=b c'"], "--node-label=a=b c"),
        (["--disable-agent --token x"], "--disable-agent --token=x"),
        (["--cluster-init=false"], "--cluster-init=false"),
        (["--etcd-snapshot-schedule-cron='0 */6 * * *'"], "--etcd-snapshot-schedule-cron=0 */6 * * *"),
    ],
)
def test_arguments_are_parsed_in_every_form_that_k3s_accepts(items: list[str], expected: str) -> None:
    assert " ".join(map(str, parse_arguments(items))) == expected


def test_user_flags_override_kairos_flags_unless_they_are_repeatable() -> None:
    ours = parse_arguments(["--node-ip=10.1.0.1", "--tls-san=a", "--flannel-iface=kairos0", "--cluster-init"])
    theirs = parse_arguments(["--tls-san=b", "--tls-san=a", "-i=192.168.0.1", "--cluster-init=false"])
    merged = [str(argument) for argument in merge_arguments(ours, theirs)]
    assert merged == [
        "--tls-san=a",
        "--flannel-iface=kairos0",
        "--tls-san=b",
        "--node-ip=192.168.0.1",
        "--cluster-init=false",
    ]


def test_secret_arguments_are_moved_to_environment_variables() -> None:
    visible, secrets = take_secrets(parse_arguments(["-t one", "--datastore-endpoint=two", "--debug"]))
    assert visible == (Argument("debug"),)
    assert secrets == {"K3S_TOKEN": "one", "K3S_DATASTORE_ENDPOINT": "two"}


@given(st.lists(st.text(max_size=30), max_size=6))
def test_any_argument_text_is_parsed_or_raises_value_error(items: list[str]) -> None:
    try:
        arguments = parse_arguments(items)
    except ValueError:
        return
    merged = merge_arguments(parse_arguments(["--node-ip=1", "--tls-san=a"]), arguments)
    assert set(arguments) <= set(merged)
