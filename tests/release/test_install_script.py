"""install.sh runs only a verified archive. The archive here holds a script that prints its arguments."""

from __future__ import annotations

import functools
import hashlib
import subprocess
import threading
from collections.abc import Callable
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path

import pytest
from release.tools import native_architecture

from kairos_app.install import tarball

NAME = f"kairos-9.9.9-linux-{native_architecture()}.tar.gz"


@pytest.fixture
def release(tmp_path: Path, publish: Callable[[Path, Path], Path]) -> Path:
    scripts = {"bin/python": b"#!/bin/sh\n", "bin/kairos": b'#!/bin/sh\necho ran "$@"\n'}
    (tmp_path / NAME).write_bytes(tarball.pack(scripts))
    return publish(tmp_path / NAME, tmp_path / "a release")


def install(release: Path, *arguments: str | Path, script: str | None = None) -> str:
    """Run the release's install.sh, or `script` through a pipe. Return the output, and check that nothing is left."""
    home = release.parent / "opt"
    command = ["sh", *(["-s", "--"] if script else [release / "install.sh"]), "--directory", home, *arguments]
    done = subprocess.run(command, input=script, capture_output=True, text=True, check=False, cwd=release.parent)
    assert not home.exists()
    assert script or (done.returncode == 0) == done.stdout.startswith("ran")
    return done.stdout + done.stderr


def test_the_script_looks_for_the_archive_in_its_own_directory_by_default(release: Path) -> None:
    expected = f"ran self activate --directory {release.parent}/opt --prefix /a b --no-restart\n"
    assert install(release, "--prefix", "/a b", "--no-restart") == expected


def test_a_local_archive_can_be_installed_with_only_its_checksum(release: Path) -> None:
    archive = (release / NAME).rename(release.parent / "upload")
    checksum = hashlib.sha256(archive.read_bytes()).hexdigest()
    assert install(release, "--archive", "upload", "--sha256", checksum).startswith("ran")
    assert "is damaged" in install(release, "--archive", archive, "--sha256", "0" * 64)
    assert "cannot get SHA256SUMS" in install(release, "--archive", archive)


def test_the_script_works_when_piped_to_a_shell_with_any_base_url(
    release: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    script = (release / "install.sh").read_text()
    with HTTPServer(("127.0.0.1", 0), functools.partial(SimpleHTTPRequestHandler, directory=release.parent)) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}"
        try:
            assert install(release, f"{url}/a%20release/", script=script).startswith("ran")
            assert "cannot get SHA256SUMS" in install(release, f"{url}/missing", script=script)
        finally:
            server.shutdown()
    assert "name the URL or directory" in install(release, script=script)


@pytest.mark.parametrize("damage", [lambda data: data[:-9], lambda data: data + b"\0", lambda _: b""])
def test_a_damaged_archive_is_never_run(release: Path, damage: Callable[[bytes], bytes]) -> None:
    (release / NAME).write_bytes(damage((release / NAME).read_bytes()))
    assert install(release).startswith(f"Error: {NAME} is damaged")


@pytest.mark.parametrize("name", ["kairos-9.9.9-linux-riscv64.tar.gz", NAME.replace("9.9.9", "/../x"), "<html>"])
def test_a_checksum_file_that_lists_no_archive_for_this_machine_is_rejected(release: Path, name: str) -> None:
    (release / "SHA256SUMS").write_text(f"{'0' * 64}  {name}\n")
    assert install(release).startswith("Error: SHA256SUMS lists no archive")


def test_a_partly_downloaded_script_runs_nothing(release: Path) -> None:
    script = (release / "install.sh").read_text().rstrip()
    for length in (*range(500, len(script), 500), *range(len(script) - 16, len(script))):
        assert "ran self" not in install(release, release, script=script[:length])
