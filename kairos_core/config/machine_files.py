"""The setting `p2p.files`: the files that Kairos puts on a machine. No I/O."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Annotated, TypeAlias

from kairos_core.settings import After, SecretStr, Settings, setting

KEY = ("p2p", "files")

MAX_FILES = 100
"""Files of one machine."""

MAX_SIZE = 300_000
"""Bytes of all files of one machine. With their escapes and all other settings, they must fit into one cloud-config."""

_PATH = re.compile(r"(/(?!\.\.?(/|$))[\w.@+:-]{1,200}){1,30}", re.ASCII)
_PERMISSIONS = re.compile(r"(0o?)?[0-7]{3}")

_REFUSED = {
    r"/(etc|opt|run|var/(cache|lib|log)|usr/(local/)?bin|etc/(init\.d|systemd/system))/kairos([-_./].*)?"
    r"|/(oem|usr/local/cloud-config)(/.*)?": "belongs to Kairos",
    r"/(dev|proc|sys)(/.*)?": "belongs to the kernel",
    r"/etc/rancher/[^/]+/config\.yaml(\.d(/.*)?)?|/etc/k0s/k0s\.yaml": (
        "has settings of Kubernetes, which Kairos must check before they change. Write them into the engine's block"
    ),
    r"/var/lib/rancher/[^/]+/server/(cred|db|tls|(agent-|node-)?token)(/.*)?": "is among the cluster's data and keys",
}


def why_refused(path: str) -> str:
    """Return why the setting cannot write to an absolute path, as the end of a sentence about it, or ""."""
    return next((reason for pattern, reason in _REFUSED.items() if re.fullmatch(pattern, path)), "")


def _checked_path(path: str) -> str:
    if not _PATH.fullmatch(path):
        raise ValueError("expected an absolute path of letters, digits and . _ - + : @, without the parts . and ..")
    if reason := why_refused(path):
        raise ValueError(f"{path} {reason}")
    return path


def _checked_permissions(text: str) -> str:
    if not _PERMISSIONS.fullmatch(text):
        raise ValueError("expected three octal digits, such as 0644")
    return text


class MachineFile(Settings):
    """A text file on the machine. `path`, `content` and `permissions` are named as in cloud-init's `write_files`."""

    path: Annotated[str, After(_checked_path)] = setting(description="The absolute path on the machine.")
    content: SecretStr | None = setting(default=None, description="The text of the file.")
    source: str = setting(
        default="", description="In place of content, a file on the administrator's computer, relative to this file."
    )
    permissions: Annotated[str, After(_checked_permissions)] = setting(
        default="0600", description="The permissions, in octal. The owner is root."
    )

    def __post_init__(self) -> None:
        if (self.content is not None) == bool(self.source):
            raise ValueError("expected either content or source")

    def __str__(self) -> str:
        return f"{self.path} ({self.summary})"

    @property
    def summary(self) -> str:
        """The size and the permissions. The content may be a secret."""
        origin = f"from {self.source}" if self.source else f"{len(self.text.encode()):,} bytes"
        return f"{origin}, mode {self.mode:04o}"

    @property
    def text(self) -> str:
        return self.content.get_secret_value() if self.content else ""

    @property
    def mode(self) -> int:
        return int(self.permissions, 8)


def last_by_path(files: Iterable[MachineFile]) -> dict[str, MachineFile]:
    """Return the entry that counts for each path. That is the last, since a later cloud-config adds to the list."""
    return {each.path: each for each in files}


def _checked_files(files: tuple[MachineFile, ...]) -> tuple[MachineFile, ...]:
    found = last_by_path(files)
    size = sum(len(each.text.encode()) for each in found.values())
    if len(found) > MAX_FILES:
        raise ValueError(f"there are {len(found)} files, but a machine may have {MAX_FILES}")
    if size > MAX_SIZE:
        raise ValueError(f"the files have {size:,} bytes together, but a machine may have {MAX_SIZE:,}")
    for path in found:
        if inner := next((each for each in found if each.startswith(f"{path}/")), None):
            raise ValueError(f"{path} is a file, so it cannot be the directory of {inner}")
    return files


MachineFiles: TypeAlias = Annotated[tuple[MachineFile, ...], After(_checked_files)]
