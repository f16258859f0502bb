"""Writes the support bundle: an archive of this machine's logs and diagnostics, with secrets redacted."""

from __future__ import annotations

import io
import json
import os
import platform
import subprocess
import sys
import tarfile
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from kairos_core.errors import ConfigError
from kairos_core.host.redaction import redacted
from kairos_core.registry.builtin_names import IMAGE_SERVICES
from kairos_core.system.files import open_private
from kairos_sdk.host.nftables import find_nft

LINES = 5000
"""Number of lines to include from each log. Each line adds about 150 bytes."""

COMMAND_TIMEOUT = 15.0
"""Seconds that a diagnostic command may take."""

DIAGNOSTIC_COMMANDS: Mapping[str, Sequence[str]] = {
    "addresses.txt": ("ip", "-details", "address"),
    "routes.txt": ("ip", "route", "show", "table", "all"),
    "firewall.txt": ("nft", "list", "ruleset"),
    "sockets.txt": ("ss", "-tulpn"),
    "modules.txt": ("cat", "/proc/modules"),
    "cgroups.txt": ("cat", "/proc/cgroups"),
    "disks.txt": ("df", "-h"),
    "clock.txt": ("timedatectl",),
    "versions.txt": (sys.executable, "-m", "kairos_app.cli", "version"),
    "plugins.txt": (sys.executable, "-m", "kairos_app.cli", "plugins", "list"),
}
"""The commands whose output goes into the bundle, by file name; a command that is not installed is left out."""


def write_bundle(
    target: Path,
    documents: Mapping[str, Any],
    secrets: Iterable[str],
    root: Path = Path("/"),
    *,
    services: Iterable[str] = (),
) -> None:
    """Write a tar.gz archive (mode 0600) of command output, logs and documents. A non-text document is stored as JSON.

    `services` are the services that plugins declare. Nothing is uploaded.

    Raises ConfigError if the file already exists or cannot be written.
    """
    known = list(secrets)
    logged = tuple(dict.fromkeys(("kairos", *IMAGE_SERVICES, *services)))
    try:
        descriptor = open_private(target, os.O_WRONLY | os.O_CREAT | os.O_EXCL)
    except FileExistsError:
        raise ConfigError(f"{target} already exists. Name another file, or remove it.") from None
    except OSError as error:
        raise ConfigError(f"cannot write {target}: {error.strerror}. Name another file.") from None
    with open(descriptor, "wb") as file, tarfile.open(fileobj=file, mode="w:gz") as archive:
        for name, text in _members(documents, logged, root):
            _add(archive, name, redacted(text, known))


def _members(documents: Mapping[str, Any], services: Sequence[str], root: Path) -> Iterator[tuple[str, str]]:
    yield "machine.txt", f"{platform.platform()}\nPython {platform.python_version()}\n{time.ctime()}\n"
    for name, document in documents.items():
        yield name, document if isinstance(document, str) else json.dumps(document, indent=1, ensure_ascii=False)
    journal = ("journalctl", "--no-pager", "--lines", str(LINES), *(f"--unit={name}" for name in services))
    for name, command in {**DIAGNOSTIC_COMMANDS, "journal.txt": journal}.items():
        if (output := _output(command)) is not None:
            yield name, output
    for name in services:  # for systems without a journal
        log = root / "var/log" / f"{name}.log"
        if log.is_file():
            yield f"{name}.log", "\n".join(log.read_text(errors="replace").splitlines()[-LINES:])


def _output(command: Sequence[str]) -> str | None:
    if command[0] == "nft":
        command = (find_nft() or "nft", *command[1:])
    try:
        done = subprocess.run(
            command, capture_output=True, text=True, check=False, timeout=COMMAND_TIMEOUT, errors="replace"
        )
    except OSError, subprocess.TimeoutExpired:
        return None
    return done.stdout + done.stderr


def _add(archive: tarfile.TarFile, name: str, text: str) -> None:
    content = text.encode(errors="replace")
    member = tarfile.TarInfo(f"kairos-bundle/{name}")
    member.size = len(content)
    member.mode = 0o600
    member.mtime = int(time.time())
    archive.addfile(member, io.BytesIO(content))
