"""The programs that `kairos backup test` starts for a backup of k3s.

tests/system/backups/test_backup_test.py has the real sandbox.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from kairos_engine_k3s.backup_test import K3sBackupTest
from kairos_engine_k3s.launch import AGENT_TOKEN, DATA_DIRECTORY, HOME
from kairos_engine_k3s.snapshots import REQUIRED

from kairos_core.interfaces.backup_test import Sandbox
from kairos_sdk.datastore.files import SnapshotFiles
from kairos_sdk.service.installed_files import Disk
from kairos_testing.engines import PLAN
from kairos_testing.k3s import install_fake_k3s
from kairos_testing.k3s.requirements import format_passwords, reconcile_passwords


class PasswordChecker(Sandbox):
    """Treats cred/passwd as k3s does at each start. The datastore has the worker token "first"."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.commands: list[Sequence[str]] = []

    def path(self, name: str) -> Path:
        return self.root / name.lstrip("/")

    async def run(self, program: Path, arguments: Sequence[str], environment: Mapping[str, str] | None = None) -> str:
        file = self.path(DATA_DIRECTORY) / "server/cred/passwd"
        current = format_passwords(environment[AGENT_TOKEN])
        reconcile_passwords(file, format_passwords("first"), time.time() - 86400, current)
        self.commands.append(arguments)
        return ""

    start = run


async def export_data(target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    target.touch()


@pytest.mark.parametrize(("kind", "starts"), [("etcd", 2), ("sqlite", 1)])
async def test_only_an_api_server_starts_also_after_the_worker_token_has_changed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str, starts: int
) -> None:
    install_fake_k3s(tmp_path / "usr/local/bin")
    files = SnapshotFiles(tmp_path / "backup", kind)
    contents = dict.fromkeys(REQUIRED, "x") | {"agent-token": "second", "cred/passwd": format_passwords("second")}
    for name, text in contents.items():
        files.write(name, text.encode())
    monkeypatch.setattr(files, "export_data", export_data)
    monkeypatch.setattr(SnapshotFiles, "verified", AsyncMock(return_value=files))
    sandbox = PasswordChecker(tmp_path / "sandbox")

    await K3sBackupTest(Disk(HOME, tmp_path)).start(sandbox, (tmp_path, None), PLAN, {})

    assert len(sandbox.commands) == starts
    assert {"--disable-agent", "--disable-scheduler", "--disable-controller-manager"} <= set(sandbox.commands[-1])
