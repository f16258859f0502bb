from kairos_core.interfaces import Discovery
from kairos_core.model import Address, PeerId
from kairos_core.runtime.nat_traversal import GOSSIP, NatTraversal

PEER = PeerId(bytes(32))
DETOUR, MAPPED = Address("127.77.0.1", 7), Address("203.0.113.5", 7373)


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
        self._detour = detour

    def detour(self, service, port, peer):
        return self._detour

    def mapped(self, port):
        return MAPPED


def test_the_first_discovery_that_knows_an_address_is_believed_and_a_broken_one_told_once(caplog):
    detours = NatTraversal({"silent": Silent(), "broken": Broken(), "knowing": Knowing(DETOUR)})
    for _ in range(3):
        assert detours.find(GOSSIP, 7373, PEER) == DETOUR
        assert detours.mapped(7373) == MAPPED
    assert len(caplog.records) == 1


def test_an_address_of_another_machine_is_no_detour():
    assert NatTraversal({"knowing": Knowing(MAPPED)}).find(GOSSIP, 7373, PEER) is None


def test_where_no_discovery_knows_one_there_is_none():
    assert NatTraversal({"silent": Silent()}).mapped(7373) is None
