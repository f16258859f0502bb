"""The findings on machines that share an identity or a node address."""

from kairos_app.health.duplicate_nodes import examine_addresses, examine_copies
from kairos_core.cluster.view import NodeEntry, Report, View
from kairos_core.model import PeerId, Severity

ME, TWICE, GONE = (PeerId(bytes([number]) * 32) for number in (1, 2, 3))


def test_two_live_machines_with_one_identity_are_reported() -> None:
    nodes = {
        ME: NodeEntry(ME, "node-3", addresses=("192.0.2.3:7373",)),
        TWICE: NodeEntry(TWICE, "node-1", addresses=("192.0.2.1:7373",), twin="node-2 (192.0.2.2)"),
        GONE: NodeEntry(GONE, "node-4", twin="node-5"),
    }
    [found] = examine_copies(View(ME, nodes=nodes, alive=frozenset({ME, TWICE})))
    assert found.verdict is Severity.WRONG
    assert found.message.startswith(f"node-1 (192.0.2.1) and node-2 (192.0.2.2) have the same identity ({TWICE.short})")
    assert found.remedy.startswith("switch the copy off. ")
    assert found.remedy.endswith("its Kubernetes data; on the copy: kairos uninstall --purge && kairos install")


def addressed(**reported: str) -> View:
    """Return a view of machines that all have VirtualBox's default NAT address, with these node addresses."""
    peers = dict(zip(reported, (ME, TWICE, GONE), strict=False))
    nodes = {peer: NodeEntry(peer, name, addresses=("10.0.2.15:7373",)) for name, peer in peers.items()}
    reports = {peer: Report(role="worker", address=reported[name]) for name, peer in peers.items()}
    return View(ME, nodes=nodes, alive=frozenset({ME, TWICE}), reports=reports)


def test_a_node_address_that_several_machines_share_is_reported() -> None:
    [found] = examine_addresses(addressed(n1="10.0.2.15", n2="10.0.2.15", off="10.0.2.15"))
    assert "Kubernetes uses the address 10.0.2.15 on n1, n2, and 2 machines have it" in found.message
    assert "--node-ip" in found.remedy
    [found] = examine_addresses(addressed(n1="10.0.2.15", n2="192.168.56.12"))  # the first master was alone
    assert "10.0.2.15 on n1, and 2 machines have it" in found.message
    assert not list(examine_addresses(addressed(n1="192.168.56.11", n2="192.168.56.12")))
    assert not list(examine_addresses(addressed(n1="10.0.2.15")))
