"""The encoding of messages between the agent and the data plane."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kairos_net_vpn.dataplane import messages
from kairos_net_vpn.dataplane.messages import (
    Ask,
    Configure,
    DataPlaneReady,
    ForgetPeer,
    Message,
    Moved,
    PeerStats,
    SetPeer,
    SetPods,
    Stats,
)
from kairos_net_vpn.wireguard.spec import Timing

KEY = bytes(range(32))
MESSAGES: list[Message] = [
    Configure(KEY, bytes(32), "10.1.0.7", "10.1.0.0/24", 1420, Timing(rekey_after=1.5, retries=(0.5, 1.0))),
    Configure(KEY, KEY, "10.1.0.7", "10.1.0.0/24", 1420, ipv6="fd00::7/64", routes=("192.168.5.0/24",)),
    SetPeer(KEY, ("192.0.2.1:7", "[2001:db8::1]:7"), ("10.1.0.8",), eager=False),
    SetPeer(KEY, (), ("fd00::8",), routes=("192.168.5.0/24",), standby=("2001:db8::/48",)),
    SetPeer(KEY, (), (), pods=("10.42.1.0/24",)),
    SetPods(("10.42.0.0/24",)),
    ForgetPeer(KEY),
    Moved(),
    Ask(),
    DataPlaneReady(),
    Stats((PeerStats(KEY, None, None, 1, 2), PeerStats(KEY, "192.0.2.1:7", 3.5, 4, 5)), {"replayed": 2}),
]


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_every_control_message_is_encoded_as_one_line_and_decoded_unchanged(message: Message) -> None:
    line = messages.encode(message)
    assert line.count(b"\n") == 1
    assert messages.decode(line.rstrip(b"\n")) == message


@given(st.binary(max_size=100))
def test_the_error_for_an_invalid_control_line_does_not_quote_the_line(line: bytes) -> None:
    with pytest.raises(ValueError) as error:
        messages.decode(line)
    assert str(error.value) == "invalid message between the agent and the VPN's data plane"


@pytest.mark.parametrize("line", [b"[]", b'{"v":1}', b'{"v":1,"kind":"set"}', b'{"v":1,"kind":"ask","more":1}'])
def test_json_that_is_not_a_message_raises_value_error(line: bytes) -> None:
    with pytest.raises(ValueError, match="invalid message"):
        messages.decode(line)


def test_the_error_for_a_version_mismatch_advises_restarting_the_agent() -> None:
    with pytest.raises(ValueError, match="restart the agent"):
        messages.decode(messages.encode(Ask()).replace(b'"v":1', b'"v":2'))


def test_the_repr_of_a_configure_message_hides_the_secret_keys() -> None:
    shown = repr(MESSAGES[0])
    assert "private_key" not in shown
    assert "psk" not in shown
