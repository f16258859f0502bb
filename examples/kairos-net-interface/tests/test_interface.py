"""The network `interface`, with the loopback interface in place of an overlay."""

import pytest
from kairos_net_interface import InterfaceNetwork, InterfaceSettings

from kairos_core import NetworkError
from kairos_testing.networks import SharedLedger, check_network


async def test_it_passes_the_conformance_check() -> None:
    await check_network(lambda: InterfaceNetwork(InterfaceSettings(interface="lo")))


async def test_the_preview_shows_what_kubernetes_gets() -> None:
    network = InterfaceNetwork(InterfaceSettings(interface="lo"))
    async with network.attach(SharedLedger().host(1)) as attachment:
        assert attachment == network.preview()
        assert attachment.node_ip == "127.0.0.1"
        assert not network.examine()


async def test_a_missing_interface_is_reported() -> None:
    network = InterfaceNetwork(InterfaceSettings(interface="absent0"))
    assert [finding.code for finding in network.examine()] == ["overlay-down"]
    with pytest.raises(NetworkError, match="absent0"):
        async with network.attach(SharedLedger().host(1)):
            pass
