"""The service that loads a table at boot. tests/system/security/test_firewall_at_boot.py boots it with systemd."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from kairos_sdk.firewall import boot_service
from kairos_sdk.firewall.boot_service import BootService

RULES = "table inet example {}\n"


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A machine with OpenRC, and an `nft` that records its input."""
    for directory in ("run/openrc", "etc/init.d", "etc/conf.d"):
        (tmp_path / directory).mkdir(parents=True)
    (tmp_path / "my marker").touch()
    (tmp_path / "nft").write_text(f"#!/bin/sh\ncat > {tmp_path}/loaded\n")
    (tmp_path / "nft").chmod(0o755)
    monkeypatch.setattr(boot_service, "find_nft", lambda: str(tmp_path / "nft"))
    return tmp_path


def start(root: Path) -> None:
    subprocess.run(["sh", "-c", '. "$0"; start', root / "etc/init.d/example"], check=True)


async def test_openrc_loads_the_rules_at_boot_unless_the_marker_is_deleted(root: Path) -> None:
    await BootService("example", root).save(RULES, root / "my marker")
    assert (root / "etc/runlevels/boot/example").readlink() == Path("/etc/init.d/example")
    start(root)
    assert (root / "loaded").read_text() == RULES

    (root / "loaded").unlink()
    (root / "my marker").unlink()
    start(root)
    assert not (root / "loaded").exists()


async def test_an_agent_with_another_state_directory_does_not_remove_the_service(root: Path) -> None:
    service = BootService("example", root)
    await service.save(RULES, root / "my marker")
    assert service.remove(root / "other marker") == []
    assert service.remove(root / "my marker") == ["removed /etc/init.d/example"]
    assert list((root / "etc").rglob("example*")) == []


async def test_a_failure_is_logged_once_and_a_later_call_saves_the_rules(
    root: Path, caplog: pytest.LogCaptureFixture
) -> None:
    service = BootService("example", root)
    (root / "etc/conf.d").rmdir()
    for _ in range(2):
        await service.save(RULES, root / "my marker")
    assert caplog.text.count("cannot save example") == 1
    (root / "etc/conf.d").mkdir()
    await service.save(RULES, root / "my marker")
    assert (root / "etc/conf.d/example.nft").read_text() == RULES
