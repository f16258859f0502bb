"""A new backend of flannel leaves nothing of the old one."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from kairos_engine_k3s import old_backends
from kairos_engine_k3s.flannel import BACKEND
from kairos_engine_k3s.launch import DATA_DIRECTORY, HOME, Launch

from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk

FLUSH = "ip -4 route flush root 10.42.0.0/16 dev kairos0 proto boot"


@pytest.mark.parametrize(
    ("backend", "flags", "expected"),
    [
        ("host-gw", (), ["ip link delete flannel.1", "ip link delete flannel-wg"]),
        ("vxlan", (), ["ip link delete flannel-wg"]),
        ("wireguard", (), ["ip link delete flannel.1", FLUSH]),
        ("host-gw", ("--flannel-backend=none",), []),
        ("host-gw", ("--flannel-conf=/etc/flannel.json",), []),
    ],
)
async def test_the_devices_and_routes_of_other_backends_are_deleted_once(
    backend: str, flags: tuple[str, ...], expected: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    commands = []

    async def run_program(*words: str) -> None:
        commands.append(" ".join(words))

    monkeypatch.setattr(old_backends, "run_program", run_program)
    disk = Disk(HOME, tmp_path)
    for device in ("flannel.1", "flannel-wg"):
        disk.path(f"/sys/class/net/{device}").mkdir(parents=True)
    settings = {"Network": "10.42.0.0/16", "EnableIPv4": True, "IPv6Network": "::/0", "Backend": {"Type": backend}}
    disk.write(File(f"{DATA_DIRECTORY}/{BACKEND}", json.dumps(settings)))
    backends = old_backends.OldBackends(disk)
    for _ in range(2):
        await backends.remove(Launch("k3s-agent", ("agent", "--flannel-iface=kairos0", *flags), {}))
    assert commands == expected
