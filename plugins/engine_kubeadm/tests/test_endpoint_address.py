"""The local address of the control plane endpoint, against a real kernel."""

import subprocess
import sys

import pytest

SCRIPT = """
import asyncio, subprocess, sys
from pathlib import Path
from kairos_core import interface_addresses
from kairos_engine_kubeadm.endpoint import ApiEndpoint
from kairos_engine_kubeadm.paths import HOME
from kairos_sdk.service.installed_files import Disk

started = []
sys.addaudithook(lambda event, details: started.append(details[1]) if event == "subprocess.Popen" else None)

async def main():
    endpoint = ApiEndpoint(Disk(HOME, Path(sys.argv[1])))
    await endpoint.point_at(None)
    addresses = interface_addresses()
    assert addresses and started
    started.clear()
    await endpoint.point_at(None)
    assert not started, started
    subprocess.run(["ip", "address", "flush", "dev", "lo"], check=True)
    await endpoint.point_at(None)
    assert interface_addresses() == addresses

asyncio.run(main())
"""


@pytest.mark.system
def test_a_program_is_started_only_if_the_address_is_missing(tmp_path):
    subprocess.run(["unshare", "--net", sys.executable, "-c", SCRIPT, tmp_path], check=True)
