"""After a boot, Kubernetes waits for the VPN's interface."""

import subprocess
from dataclasses import replace

import pytest

from kairos_sdk.service.definition import Service
from kairos_sdk.service.systemd import Systemd

SERVICE = Service("k3s", ("agent",), {}, interface="lo")


def test_only_a_missing_interface_delays_the_start():
    subprocess.run(SERVICE.interface_command, check=True, timeout=20)
    with pytest.raises(subprocess.TimeoutExpired):
        subprocess.run(replace(SERVICE, interface="missing0").interface_command, check=False, timeout=0.2)


def test_a_node_that_gets_this_wait_with_an_upgrade_does_not_restart_kubernetes():
    before = Systemd().files(replace(SERVICE, interface=""), "/bin/k3s")
    changed = set(Systemd().files(SERVICE, "/bin/k3s")) - set(before)
    assert [each.restarts for each in changed] == [False]
