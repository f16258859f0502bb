"""Removing the nftables tables that killed exit nodes have left."""

import sys

import pytest

from kairos_testing.lab import Lab

pytestmark = pytest.mark.system

REMOVE = "import asyncio, kairos_net_vpn.host.masquerade as m; asyncio.run(m.remove_orphans())"


async def test_an_exit_node_nftables_table_is_removed_only_if_its_interface_is_gone():
    async with Lab(1) as lab:
        (machine,) = lab.machines
        await machine.run("nft", "add table ip kairos_exit_gone0; add table ip kairos_exit_lo; add table ip other")
        await machine.run(sys.executable, "-c", REMOVE)
        listed = (await machine.run("nft", "list tables")).stdout.splitlines()
    assert sorted(listed) == ["table ip kairos_exit_lo", "table ip other"]
