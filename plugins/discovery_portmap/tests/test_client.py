"""The port mapping client against a simulated router, on virtual time."""

import math
from random import Random

import pytest
from kairos_discovery_portmap.client import LIFETIME, LONGEST_REST, MAX_PORTS, Client
from kairos_discovery_portmap.messages import InternalPort, Protocol

from kairos_core import Address, ProtocolError
from kairos_testing.lab.port_control import PortControl

OUTSIDE = "203.0.113.5"
GOSSIP, STREAMS = InternalPort(Protocol.UDP, 7373), InternalPort(Protocol.TCP, 7373)
VPN = InternalPort(Protocol.UDP, 51820)


def nonce(port: InternalPort) -> bytes:
    return f"{port.protocol.name} {port.number}".encode().ljust(12)


class Home:
    """A simulated machine and its home router. If there is no router, requests get no response."""

    def __init__(self, router: PortControl | None, host: str = "192.168.1.2") -> None:
        self.router, self.host, self.now = router, host, 0.0
        self.client = Client(host, nonce, Random(1))
        self.sent: list[tuple[float, bytes]] = []
        for port in (GOSSIP, STREAMS):
            self.client.want(port, math.inf)

    def run(self, seconds: float) -> None:
        """Advance the virtual time."""
        end = self.now + seconds
        while True:
            self.client.handle_timer(self.now)
            self.exchange()
            due = self.client.next_timer()
            if due > self.now:
                if due > end:
                    break
                self.now = due
        self.now = end

    def exchange(self) -> None:
        """Deliver the queued requests and their responses."""
        for datagram in self.client.datagrams_to_send():
            self.sent.append((self.now, datagram))
            response = self.router.respond(datagram, self.host, self.now) if self.router is not None else b""
            if response:
                self.client.receive(response, self.now)

    @property
    def externals(self) -> set[int]:
        return {mapping.external for mapping in self.router.mappings.values()}


@pytest.mark.parametrize(("only_nat_pmp", "protocol"), [(False, "PCP"), (True, "NAT-PMP")])
def test_a_router_forwards_the_ports_for_as_long_as_the_agent_runs(only_nat_pmp, protocol):
    home = Home(PortControl(OUTSIDE, 0.0, only_nat_pmp=only_nat_pmp))
    home.run(1)
    assert home.client.external(GOSSIP) == home.client.external(STREAMS) == Address(OUTSIDE, 7373)
    assert home.client.protocol == protocol
    assert len(home.sent) <= 6
    for _ in range(48):
        home.run(1800)
        home.router.expire(home.now)
        assert home.externals == {7373}
    assert len(home.sent) < 48 * 2 * 4, "in a day: each port at half its lifetime, and the address"


def test_the_client_backs_off_if_the_router_answers_neither_pcp_nor_nat_pmp():
    home = Home(None)
    home.run(10)
    assert [data[0] for _, data in home.sent if len(data) > 2] == [2, 2, 2, 0, 0, 0]
    assert home.client.has_rested
    home.run(86400)
    assert len(home.sent) < 150
    last = [now for now, _ in home.sent][-9:]
    assert last[-1] - last[0] <= 10
    assert home.client.next_timer() - last[-1] > LONGEST_REST / 2


def test_a_router_that_starts_later_than_the_machine_is_found():
    home = Home(None)
    home.run(30)
    home.router = PortControl(OUTSIDE, home.now)
    home.run(60)
    assert home.client.external(GOSSIP) == Address(OUTSIDE, 7373)


def test_the_client_restores_all_mappings_after_a_router_restart():
    home = Home(PortControl(OUTSIDE, 0.0))
    home.client.want(VPN, math.inf)
    home.run(100)
    home.router = PortControl(OUTSIDE, home.now)
    home.run(LIFETIME * 0.625)
    assert home.externals == {7373, 51820}
    renewed = [now for now, _ in home.sent if now > 100]
    assert max(renewed) - min(renewed) < 6


def test_udp_and_tcp_get_the_same_external_port_if_the_preferred_one_is_taken():
    router = PortControl(OUTSIDE, 0.0)
    one, other = Home(router), Home(router, "192.168.1.3")
    one.run(1)
    other.run(1)
    assert other.client.external(GOSSIP) == other.client.external(STREAMS) == Address(OUTSIDE, 7374)


def test_a_machine_renews_its_mappings_after_a_crash():
    router = PortControl(OUTSIDE, 0.0)
    Home(router).run(1)
    again = Home(router)
    again.run(1)
    assert again.client.external(GOSSIP) == Address(OUTSIDE, 7373)
    assert not again.client.refusal


def test_a_refused_mapping_is_retried_with_backoff():
    router = PortControl(OUTSIDE, 0.0)
    home = Home(router, "192.168.1.2")
    home.host = (
        "192.168.1.9"  # a second NAT in between: the router sees a source address other than the one in the request
    )
    home.run(86400)
    assert home.client.external(GOSSIP) is None
    assert home.client.refusal == "ADDRESS_MISMATCH"
    assert len(home.sent) < 40


def test_udp_mappings_are_renewed_even_if_the_router_ignores_tcp_requests():
    class Deaf(PortControl):
        def respond(self, data, client, now):
            return b"" if data[36] == Protocol.TCP else super().respond(data, client, now)

    home = Home(Deaf(OUTSIDE, 0.0))
    home.run(86400)
    assert home.client.external(GOSSIP) == Address(OUTSIDE, 7373)
    assert home.client.external(STREAMS) is None
    assert len(home.sent) < 150


def test_an_expired_mapping_is_no_longer_reported():
    home = Home(PortControl(OUTSIDE, 0.0))
    home.run(1)
    home.router = None
    home.run(LIFETIME - 10)
    assert home.client.external(GOSSIP) is not None
    home.run(20)
    assert home.client.external(GOSSIP) is None


def test_a_mapping_that_is_no_longer_wanted_is_not_renewed():
    home = Home(PortControl(OUTSIDE, 0.0))
    home.client.want(VPN, home.now)
    home.run(1)
    assert home.externals == {7373, 51820}
    home.run(LIFETIME + 1)
    home.router.expire(home.now)
    assert home.externals == {7373}


def test_the_client_deletes_all_its_port_mappings_when_it_stops():
    home = Home(PortControl(OUTSIDE, 0.0))
    home.run(1)
    home.client.release()
    for datagram in home.client.datagrams_to_send():
        home.router.respond(datagram, home.host, home.now)
    assert not home.router.mappings


def test_the_number_of_mapped_ports_is_limited():
    home = Home(PortControl(OUTSIDE, 0.0))
    for number in range(1, 100):
        home.client.want(InternalPort(Protocol.UDP, number), math.inf)
    home.run(1)
    assert len(home.router.mappings) == MAX_PORTS


def test_the_client_drops_responses_that_match_no_request():
    home = Home(None)
    home.client.handle_timer(0.0)
    [request] = home.client.datagrams_to_send()
    router = PortControl(OUTSIDE, 0.0)
    response = router.respond(request, home.host, 0.0)
    for wrong in (response[:24] + bytes(12) + response[36:], response[:40] + b"\0\1" + response[42:]):
        with pytest.raises(ProtocolError, match="portmap_unasked"):
            home.client.receive(wrong, 0.0)
    assert home.client.external(GOSSIP) is None
    home.client.receive(response, 0.0)
    assert home.client.external(GOSSIP) == Address(OUTSIDE, 7373)
