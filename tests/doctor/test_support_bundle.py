"""The support bundle contains diagnostics and logs, and no secrets."""

from __future__ import annotations

import tarfile
from pathlib import Path

import pytest

from kairos_app.doctor.support_bundle import LINES, write_bundle
from kairos_core.errors import ConfigError

HUSH = "hush-hush-hush"


def members(file: Path) -> dict[str, str]:
    with tarfile.open(file) as archive:
        found = {}
        for member in archive.getmembers():
            stream = archive.extractfile(member)
            assert stream is not None
            found[member.name.removeprefix("kairos-bundle/")] = stream.read().decode()
        return found


@pytest.fixture
def root(tmp_path: Path) -> Path:
    log = tmp_path / "root/var/log/k3s.log"
    log.parent.mkdir(parents=True)
    log.write_text("\n".join([*(f"line {number}" for number in range(LINES + 10)), f"joined with {HUSH}"]))
    return tmp_path / "root"


def test_the_bundle_contains_documents_command_output_and_logs_without_secrets(tmp_path: Path, root: Path) -> None:
    target = tmp_path / "bundle.tar.gz"
    documents = {"doctor.json": [{"check": "x", "message": f"it is {HUSH}"}], "configuration.txt": f"token={HUSH}"}
    (root / "var/log/acme.log").write_text("a service of a plugin")
    write_bundle(target, documents, [HUSH], root, services=["acme"])
    found = members(target)
    assert found["acme.log"] == "a service of a plugin"
    assert {"machine.txt", "doctor.json", "configuration.txt", "k3s.log", "cgroups.txt", "versions.txt"} <= set(found)
    assert not [name for name, text in found.items() if HUSH in text]
    assert "kairos-core" in found["versions.txt"]
    assert found["k3s.log"].count("\n") == LINES - 1, "the end of a log is kept, not all of it"
    assert target.stat().st_mode & 0o777 == 0o600


def test_the_bundle_does_not_overwrite_an_existing_file(tmp_path: Path, root: Path) -> None:
    target = tmp_path / "mine"
    target.write_text("precious")
    with pytest.raises(ConfigError, match="already exists"):
        write_bundle(target, {}, [], root)
    assert target.read_text() == "precious"


def test_an_unwritable_bundle_path_is_an_error(tmp_path: Path, root: Path) -> None:
    with pytest.raises(ConfigError, match="cannot write"):
        write_bundle(tmp_path / "none" / "bundle", {}, [], root)
