"""Runs the conformance check for network plugins against the VPN, in its own namespace."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.system

CHECK = """
import asyncio
from kairos_core import VpnSettings
from kairos_testing.networks import check_network
from kairos_net_vpn.network import VpnNetwork
async def main():
    asyncio.get_running_loop().slow_callback_duration = 60  # slow is the machine, beside other tests
    await check_network(lambda: VpnNetwork(VpnSettings(use={use})))
asyncio.run(main())
"""


@pytest.mark.parametrize("use", [True, False])
def test_the_vpn_passes_the_network_plugin_conformance_check(use: bool) -> None:
    if os.geteuid() != 0:
        pytest.skip("TUN devices need root")
    command = ["unshare", "--net", sys.executable, "-W", "error", "-X", "dev", "-c", CHECK.format(use=use)]
    done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")
