"""When the agent adds, renews and deletes UPnP mappings."""

import json
from contextlib import suppress

from hypothesis import given
from hypothesis import strategies as st
from kairos_discovery_portmap.gateway import Gateway
from kairos_discovery_portmap.messages import InternalPort, Protocol
from kairos_discovery_portmap.upnp.mapper import UpnpMapper
from kairos_discovery_portmap.upnp.orders import Result

from kairos_core import Address

GOSSIP = InternalPort(Protocol.UDP, 7373)
VPN = InternalPort(Protocol.UDP, 7376)
HOST = "203.0.113.5"


class Scene:
    """A mapper whose router grants `ports`."""

    def __init__(self, ports):
        self.ports = ports
        self.now = 0
        self.orders = {}
        self.mapper = UpnpMapper(Gateway("192.168.1.1", "192.168.1.2"), self.perform)

    async def perform(self, order):
        self.orders[self.now] = order
        return Result.decode(Result(host=HOST, ports=self.ports).encode())

    async def run(self, until, *wanted):
        while self.now < until:
            await self.mapper.update(wanted, self.now)
            self.now += 30


async def test_a_mapping_is_renewed_at_half_its_lifetime_with_the_same_external_port():
    scene = Scene({GOSSIP: 20001})
    await scene.run(2000, GOSSIP)
    assert {at: order.add[GOSSIP] for at, order in scene.orders.items()} == {0: 7373, 900: 20001, 1800: 20001}
    assert scene.mapper.granted == [(GOSSIP, Address(HOST, 20001))]


async def test_a_new_port_is_mapped_at_once_and_an_unwanted_one_is_deleted():
    scene = Scene({GOSSIP: 7373, VPN: 7376})
    await scene.run(30, GOSSIP)
    await scene.run(60, GOSSIP, VPN)
    await scene.run(3000)
    assert [(each.add, each.delete) for each in scene.orders.values()][1:] == [(scene.ports, {}), ({}, scene.ports)]


async def test_a_router_without_upnp_is_asked_less_and_less_often():
    scene = Scene({})
    await scene.run(500, GOSSIP)
    scene.mapper.renew_soon()
    await scene.run(2000, GOSSIP, VPN)
    await scene.mapper.release()
    assert list(scene.orders) == [0, 60, 180, 420, 900, 1860]


async def test_a_refused_port_does_not_let_the_others_expire():
    scene = Scene({GOSSIP: 7373})
    for until in range(30, 20000, 30):
        await scene.run(until, GOSSIP, VPN)
        assert scene.mapper.granted


async def test_a_mapping_outlives_a_failed_renewal_but_not_its_lifetime():
    scene = Scene({GOSSIP: 7373})
    await scene.run(30, GOSSIP)
    scene.ports = {}
    await scene.run(1800, GOSSIP)
    assert scene.mapper.granted
    await scene.run(1830, GOSSIP)
    assert not scene.mapper.granted


async def test_lost_peers_cause_at_most_one_renewal_a_minute():
    scene = Scene({GOSSIP: 7373})
    for until in range(30, 180, 30):
        await scene.run(until, GOSSIP)
        scene.mapper.renew_soon()
    assert list(scene.orders) == [0, 60, 120]


VALUES = st.recursive(st.none() | st.integers() | st.text(), lambda each: st.lists(each, max_size=3), max_leaves=6)


@given(st.just(HOST) | VALUES, st.lists(st.tuples(st.just(17), st.just(7373), VALUES), max_size=2) | VALUES, VALUES)
def test_any_output_of_the_child_is_refused_or_valid(host, rows, refusal):
    with suppress(ValueError):
        result = Result.decode(json.dumps([host, rows, refusal]).encode())
        assert result.refusal.isprintable()
        assert all(0 < number < 65536 for number in result.ports.values())
