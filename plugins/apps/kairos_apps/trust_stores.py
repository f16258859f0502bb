"""Adds a root certificate to the user's own trust stores, and removes it. None of this needs root.

Sources: certutil(1) of NSS, security(1) of macOS, and certutil of Windows.
"""

from __future__ import annotations

import subprocess
from dataclasses import dataclass
from pathlib import Path

from kairos_apps.browser_databases import find_browsers
from kairos_core import ControlError
from kairos_core.system import IS_LINUX, IS_WINDOWS


@dataclass(frozen=True, slots=True)
class TrustStore:
    """The commands that look for one certificate in a store, add it, and remove it. Methods raise ControlError."""

    name: str
    find_command: tuple[str, ...]
    add_command: tuple[str, ...]
    remove_command: tuple[str, ...]
    directory: Path | None = None
    verify_command: tuple[str, ...] = ()

    def has_certificate(self) -> bool:
        """Return True if the store has the certificate."""
        return _run(self.find_command).returncode == 0

    def is_trusting(self) -> bool:
        """Return True if the store trusts the certificate. After a wrong password, NSS has it without trusting it."""
        return _run(self.verify_command or self.find_command).returncode == 0

    def change(self, *, is_trusted: bool) -> None:
        """Add or remove the certificate. macOS and Windows ask the user in a window of their own."""
        try:
            if self.directory is not None:
                self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            raise ControlError(f"cannot create {self.name}: {error.strerror}") from None
        if (done := _run(self.add_command if is_trusted else self.remove_command)).returncode:
            raise ControlError(f"cannot change {self.name}: {(done.stderr or done.stdout).strip()}")


def trust_stores(name: str, file: Path) -> list[TrustStore]:
    """Return the stores that this user's browsers read, for the certificate with this common name in `file`."""
    if IS_WINDOWS:
        actions = (("-store", name), ("-addstore", str(file)), ("-delstore", name))
        show, store, delete = (("certutil", "-user", action, "Root", what) for action, what in actions)
        return [TrustStore("your certificate store", show, store, delete)]
    if not IS_LINUX:
        keychain = str(Path.home() / "Library/Keychains/login.keychain-db")
        find = ("security", "verify-cert", "-L", "-l", "-c", str(file))
        add = ("security", "add-trusted-cert", "-r", "trustRoot", "-k", keychain, str(file))
        return [TrustStore("your keychain", find, add, ("security", "delete-certificate", "-t", "-c", name, keychain))]
    return [nss_store(directory, name, file, owner) for directory, owner in find_browsers().databases.items()]


def unreached_browsers() -> list[str]:
    """Return the installed browsers that read none of the `trust_stores`, because they have never run."""
    return find_browsers().unreached if IS_LINUX else []


def nss_store(directory: Path, name: str, file: Path, owner: str = "") -> TrustStore:
    """Return the NSS database in a directory, such as a profile of Firefox. `owner` names the browser."""
    command = ("certutil", "-d", f"sql:{directory}", "-n", name)
    add = (*command, "-A", "-t", "C,,", "-i", str(file))
    verify = (*command, "-V", "-u", "L")  # as a CA for TLS servers
    label = f"{directory} (for {owner})" if owner else str(directory)
    return TrustStore(label, (*command, "-L"), add, (*command, "-D"), directory, verify_command=verify)


def _run(command: tuple[str, ...]) -> subprocess.CompletedProcess[str]:
    try:
        return subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, errors="replace", check=False
        )
    except OSError as error:
        advice = "Install libnss3-tools (Fedora: nss-tools)" if IS_LINUX else "Add it to the PATH"
        raise ControlError(f"cannot run {command[0]}: {error.strerror}. {advice}. Then: kairos https trust") from None
