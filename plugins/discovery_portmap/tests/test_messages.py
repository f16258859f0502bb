import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kairos_discovery_portmap import nat_pmp, pcp
from kairos_discovery_portmap.messages import InternalPort, Protocol, Request

from kairos_core import ProtocolError
from kairos_testing.lab.port_control import PortControl

PORTS = st.integers(1, 65535)
REQUESTS = st.builds(
    Request,
    port=st.builds(InternalPort, st.sampled_from(Protocol), PORTS),
    suggested=PORTS,
    lifetime=st.integers(1, 86400),
    nonce=st.binary(min_size=12, max_size=12),
)


def test_a_pcp_request_has_the_layout_of_rfc_6887():
    request = Request(InternalPort(Protocol.TCP, 0x1234), 0x5678, 1800, bytes(range(12)))
    mapped = bytes(10) + b"\xff\xff"
    assert pcp.encode_request(request, "192.168.1.2") == (
        b"\x02\x01\0\0" + struct.pack("!I", 1800) + mapped + b"\xc0\xa8\x01\x02"
    ) + (bytes(range(12)) + b"\x06\0\0\0\x12\x34\x56\x78" + mapped + bytes(4))


def test_a_nat_pmp_request_has_the_layout_of_rfc_6886():
    request = Request(InternalPort(Protocol.TCP, 0x1234), 0x5678, 1800)
    assert nat_pmp.encode_request(request) == b"\0\x02\0\0\x12\x34\x56\x78" + struct.pack("!I", 1800)


@given(REQUESTS)
def test_a_pcp_response_grants_the_requested_mapping(request):
    router = PortControl("203.0.113.5", 0.0)
    response = pcp.decode_response(router.respond(pcp.encode_request(request, "192.168.1.2"), "192.168.1.2", 7.0))
    assert (response.refusal, response.epoch, response.lifetime) == ("", 7, request.lifetime)
    assert (response.port, response.nonce) == (request.port, request.nonce)
    assert (response.host, response.external) == ("203.0.113.5", request.suggested)


@given(REQUESTS)
def test_a_nat_pmp_response_grants_the_requested_mapping(request):
    router = PortControl("203.0.113.5", 0.0)
    response = nat_pmp.decode_response(router.respond(nat_pmp.encode_request(request), "192.168.1.2", 7.0))
    assert (response.refusal, response.epoch, response.lifetime) == ("", 7, request.lifetime)
    assert (response.port, response.external) == (request.port, request.suggested)
    response = nat_pmp.decode_response(router.respond(nat_pmp.ADDRESS_REQUEST, "192.168.1.2", 8.0))
    assert (response.host, response.port) == ("203.0.113.5", None)


def test_a_refusal_code_is_reported_with_its_rfc_name():
    router = PortControl("203.0.113.5", 0.0)
    request = pcp.encode_request(Request(InternalPort(Protocol.UDP, 7373), 7373, 1800), "192.168.1.2")
    assert pcp.decode_response(router.respond(request, "192.168.1.3", 0.0)).refusal == "ADDRESS_MISMATCH"


NOISE = st.one_of(
    st.binary(max_size=80),
    st.binary(min_size=22, max_size=60).map(lambda rest: b"\x02\x81" + rest),
    st.binary(max_size=20).map(lambda rest: b"\0\x81" + rest),
    st.binary(max_size=20).map(lambda rest: b"\0\x80\0\0" + rest),
)


@pytest.mark.parametrize("decode", [pcp.decode_response, nat_pmp.decode_response])
@given(data=NOISE)
def test_arbitrary_bytes_decode_to_a_response_or_are_dropped_as_malformed(decode, data):
    try:
        decode(data)
    except ProtocolError as error:
        assert error.drop == "portmap_malformed"
