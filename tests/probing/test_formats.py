"""The datagrams and the ledger entries of NAT probing."""

from hypothesis import given
from hypothesis import strategies as st

from kairos_core import Address, PeerId
from kairos_sdk.probing import wire
from kairos_sdk.probing.requests import Offer, Request, encode_request, read_requests
from kairos_sdk.probing.schedule import DialSchedule, ListenSchedule
from kairos_sdk.probing.view import View

PEER = PeerId(b"p" * 32)
LISTENER = Address("203.0.113.1", 4000)
REQUEST = Request(host="203.0.113.1", run=7, wanted=frozenset(["203.0.113.2"]), offer=Offer("203.0.113.2", 4000))
VALUES = st.recursive(
    st.none() | st.integers() | st.sampled_from(["", "x", "::1"]) | st.binary(max_size=4), st.lists, max_leaves=4
)


@given(st.sampled_from(wire.Step), st.integers(0, wire.SIZE - 1), st.integers(1, 255))
def test_a_datagram_is_valid_only_unchanged_and_for_its_network_and_listener(step, place, change):
    data = wire.encode(b"secret", step, b"abcd", LISTENER)
    assert wire.decode(b"secret", data, LISTENER) == (step, b"abcd")
    assert wire.decode(b"other", data, LISTENER) is None
    assert wire.decode(b"secret", data, Address(LISTENER.host, 4001)) is None
    assert wire.decode(b"secret", data[:place], LISTENER) is None
    assert wire.decode(b"secret", data[:place] + bytes([data[place] ^ change]) + data[place + 1 :], LISTENER) is None


def test_only_the_entries_of_live_peers_are_read():
    entries = {PEER: encode_request(REQUEST)}
    assert read_requests(entries, {PEER}) == {b"pppp": REQUEST}
    assert read_requests(entries, ()) == {}


@given(st.sampled_from(sorted(encode_request(REQUEST))), VALUES)
def test_a_damaged_entry_causes_no_error_and_no_probe_to_another_address(key, value):
    live = read_requests({PEER: encode_request(REQUEST) | {key: value}}, {PEER})
    view = View(me=b"me", own=Request(host="203.0.113.2"), live=live, indirect=frozenset(live))
    ListenSchedule().update(view, 0)
    schedule = DialSchedule()
    schedule.update(view, 0)
    assert {dial.address for dial in schedule.due(0)} <= {LISTENER}
