"""The addresses of this machine, as the kernel lists them: the loopback interface is on each."""

from ipaddress import ip_interface

from kairos_core import InterfaceAddress, interface_addresses


def test_the_addresses_of_this_machine_are_listed_with_their_networks() -> None:
    assert InterfaceAddress("lo", ip_interface("127.0.0.1/8")) in interface_addresses()


def test_an_address_without_a_network_is_known() -> None:
    assert InterfaceAddress("eth0", ip_interface("192.168.56.5/32")).is_lone
    assert InterfaceAddress("eth0", ip_interface("fd00::5/128")).is_lone
    assert not InterfaceAddress("eth0", ip_interface("192.168.56.5/24")).is_lone
