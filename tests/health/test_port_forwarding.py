"""The advice for a member that does not answer names the router that the user can change."""

from kairos_app.health.listed_members import examine_listed
from kairos_app.health.port_forwarding import PortForward
from kairos_core.model import Address
from kairos_core.node.listed_members import ListedMembers

OWN_ROUTER = "if the router 192.168.1.1 has a public address, forward its UDP ports 7373 and 7376 to 192.168.1.2"


def remedy(forward):
    listed = ListedMembers()
    listed.report("the DHT", [Address("203.0.113.5", 40000)], 0.0)
    finding = examine_listed(listed, 1000.0, forward)
    assert finding.commands == ("kairos install --relay",)
    return finding.remedy


def test_the_own_router_comes_first_unless_its_nat_is_symmetric():
    for is_symmetric in (False, True):
        told = remedy(
            PortForward(router="192.168.1.1", address="192.168.1.2", ports=(7373, 7376), is_symmetric=is_symmetric)
        )
        assert (told.index("at the other site") < told.index(OWN_ROUTER)) is is_symmetric


def test_a_laptop_is_sent_to_the_other_site():
    assert "forward the ports at the other site" in remedy(None)
