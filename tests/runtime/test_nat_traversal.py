from kairos_core.interfaces import Discovery
from kairos_core.model import Address, PeerId
from kairos_core.runtime.nat_traversal import GOSSIP, NatTraversal

PEER = PeerId(bytes(32))
RELAYED, MAPPED = Address("127.77.0.1", 7), Address("203.0.113.5", 7373)


class Silent(Discovery):
    async def run(self, beacon):
        raise NotImplementedError


class Broken(Silent):
    def detour(self, service, port, peer):
        raise ValueError("a mistake")

    def mapped(self, port):
        raise ValueError("a mistake")


class Knowing(Silent):
    def __init__(self, detour):
        self._relayed = detour

    def detour(self, service, port, peer):
        return self._relayed

    def mapped(self, port):
        return MAPPED


def test_nat_traversal_uses_the_first_discovery_plugin_that_returns_an_address(caplog):
    traversal = NatTraversal({"silent": Silent(), "broken": Broken(), "knowing": Knowing(RELAYED)})
    for _ in range(3):
        assert traversal.find(GOSSIP, 7373, PEER) == RELAYED
        assert traversal.mapped(7373) == MAPPED
    assert len(caplog.records) == 1


def test_a_relayed_address_outside_the_relay_range_is_ignored():
    assert NatTraversal({"knowing": Knowing(MAPPED)}).find(GOSSIP, 7373, PEER) is None


def test_no_port_mapping_is_reported_if_no_discovery_plugin_has_one():
    assert NatTraversal({"silent": Silent()}).mapped(7373) is None
