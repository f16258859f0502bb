"""The transport's bytes are counted by peer and by traffic class."""

from __future__ import annotations

from kairos_app.control.tunnel_meter import KEEP_ABSENT, TunnelMeter
from kairos_core.agent.traffic import MAX_ACCOUNTS, RECENT, SWEEP_INTERVAL, Meter, MeteredTransport, Traffic
from kairos_core.gossip.membership import MemberState
from kairos_core.interfaces import Transport
from kairos_core.model import Address, PeerId
from kairos_core.registry.providers import Kind
from kairos_core.registry.registry import load_plugins
from kairos_testing.transports import check_transport

THERE = Address("192.0.2.2", 2)
PEER = PeerId(bytes(32))


def test_bytes_are_counted_by_traffic_class_and_by_peer() -> None:
    meter = Meter(lambda: 0.0)
    meter.count("datagrams", THERE, sent=10)
    meter.count("streams", PEER, received=5)
    meter.count("datagrams", Address("192.0.2.3", 3), received=1)
    assert (meter.whole().received, meter.whole().sent) == (6, 10)
    assert meter.by_lane()["streams"].received == 5
    carried = meter.by_peer([MemberState(PEER, b"tag", [THERE])])[PEER]
    assert (carried.received, carried.sent) == (5, 10)


def test_traffic_rates_are_computed_only_from_recent_traffic() -> None:
    now = 0.0
    meter = Meter(lambda: now)
    for _ in range(100):
        meter.count("datagrams", THERE, sent=50)
        now += 1.0
    assert 45 <= meter.whole().send_rate <= 55
    now += 2 * RECENT
    meter.whole()
    now += RECENT
    assert meter.whole() == Traffic(0, 5000, 0.0, 0.0)


def test_a_flood_from_spoofed_addresses_creates_a_bounded_number_of_counters() -> None:
    meter = Meter(lambda: 0.0)
    for port in range(MAX_ACCOUNTS + 10):
        meter.count("datagrams", Address("192.0.2.1", port), received=1)
    assert len(meter._others) == MAX_ACCOUNTS
    assert meter.whole().received == MAX_ACCOUNTS + 10


def test_the_counters_of_former_members_are_dropped() -> None:
    now = 0.0
    members = []
    meter = Meter(lambda: now, lambda: members)
    for number in range(20):
        now += SWEEP_INTERVAL
        members = [MemberState(PeerId(bytes([number]) * 32), b"tag", [Address("192.0.2.1", number)])]
        meter.count("streams", members[0].peer, sent=1)
        meter.count("datagrams", members[0].candidates[0], sent=2)
    assert len(meter._others) == 2
    assert meter.by_peer(members)[members[0].peer].sent == 3
    assert meter.whole().sent == 60


def test_a_lasting_flood_neither_displaces_a_quiet_member_nor_keeps_a_new_one_out() -> None:
    now = 0.0
    members = [MemberState(PEER, b"old")]
    meter = Meter(lambda: now, lambda: members)

    def flood(host: str) -> None:
        for port in range(MAX_ACCOUNTS):
            meter.count("datagrams", Address(host, port), received=1)

    meter.count("streams", PEER, sent=7)
    flood("192.0.2.8")
    members.append(MemberState(PeerId(b"n" * 32), b"new", [THERE]))
    now += SWEEP_INTERVAL
    flood("192.0.2.9")
    meter.count("datagrams", THERE, sent=5)
    assert [each.sent for each in meter.by_peer(members).values()] == [7, 5]
    assert len(meter._others) == MAX_ACCOUNTS + 1


async def test_the_traffic_counting_transport_passes_the_conformance_checks() -> None:
    meter, plugins = Meter(lambda: 0.0), load_plugins()

    def make() -> Transport:
        return MeteredTransport(plugins.get(Kind.TRANSPORT, "tls").create(None), meter)

    await check_transport(make)
    assert all(carried.received and carried.sent for carried in meter.by_lane().values())


def test_the_vpn_traffic_counters_never_decrease_and_report_rates():
    meter = TunnelMeter(iter((0.0, 10.0, 20.0, 30.0)).__next__)

    def read(*counters):
        members = [{"key": "k", "peer": "p", "received": count, "sent": 2 * count} for count in counters]
        return meter.read({"vpn": {"members": members}, "kubevip": {}})

    assert read(1000) == {"vpn": {"p": Traffic(1000, 2000, 100.0, 200.0)}}
    assert read(50)["vpn"]["p"] == Traffic(1050, 2100, 5.0, 10.0), "the data plane has restarted"
    assert read()["vpn"]["p"] == Traffic(1050, 2100, 0.0, 0.0), "the peer has left"


def test_the_vpn_traffic_of_a_long_absent_peer_stays_only_in_the_total():
    meter = TunnelMeter(iter((0.0, 10.0, 20.0, 11.0 + KEEP_ABSENT)).__next__)
    guest = {"key": "g", "received": 1, "sent": 2}
    quiet = {"key": "q", "peer": "quiet", "received": 5, "sent": 5}
    gone = {"key": "k", "peer": "gone", "received": 100, "sent": 200}
    meter.read({"vpn": {"members": [guest, quiet, gone]}})
    assert "gone" in meter.read({"vpn": {"members": [guest, quiet]}})["vpn"]
    last = meter.read({"vpn": {"members": [guest, quiet]}})["vpn"]
    assert last == {"": Traffic(101, 202, 0.0, 0.0), "quiet": Traffic(5, 5, 0.0, 0.0)}
