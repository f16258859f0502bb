"""The differences between a desired and an observed kernel state that a test machine cannot produce."""

from ipaddress import ip_interface, ip_network

from kairos_core import netlink
from kairos_sdk.kernel.diff import History, diff
from kairos_sdk.kernel.state import DesiredLink, DesiredState, ObservedState

ANY = ip_network("0.0.0.0/0"), ip_network("::/0")
LINK = DesiredLink(name="vpn0", index=7, mtu=1420, addresses=(ip_interface("10.1.0.2/24"), ip_interface("fd00::2/64")))
ROUTES = tuple(netlink.Route("vpn0", each, table=7373) for each in ANY)


def test_only_ipv4_settings_are_applied_on_a_kernel_without_ipv6():
    rules = tuple(netlink.Rule(100, each, table=7373) for each in ANY)
    desired = DesiredState(links=(LINK,), routes=ROUTES, rules=rules, forwarded=ANY)
    link = netlink.Interface("vpn0", index=7, flags=1, mtu=1420)
    observed = ObservedState(interfaces=(link,), sysctls={"net/ipv4/ip_forward": "0"})
    assert [str(change) for change in diff(desired, observed, History())] == [
        "set the sysctl net.ipv4.ip_forward=1",
        "add the address 10.1.0.2/24 of vpn0",
        "add the route to 0.0.0.0/0 in table 7373",
        "add the IPv4 routing rule 100",
    ]


def test_another_interface_with_the_same_name_is_left_alone():
    observed = ObservedState(interfaces=(netlink.Interface("vpn0", index=8, flags=0),))
    assert diff(DesiredState(links=(LINK,), routes=ROUTES), observed, History()) == []
