"""Finds the user who has run `sudo kairos get-kubeconfig`, and gives that user the merged file."""

import os
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from kairos_app.api.sessions import sudo_or_own_uid
from kairos_core.system import user_id


@dataclass(frozen=True, slots=True, kw_only=True)
class SudoUser:
    """The user whose kubectl is to use the kubeconfig, although root writes it."""

    uid: int
    gid: int
    home: Path

    @classmethod
    def find(cls) -> Self | None:
        """Return None without sudo, and below `sudo -i` or `sudo SCRIPT`, where root runs kubectl too."""
        if sys.platform == "win32":
            return None
        import pwd

        uid = sudo_or_own_uid()
        command = os.environ.get("SUDO_COMMAND")
        if uid == user_id() or (command and "get-kubeconfig" not in command.split()):
            return None
        try:
            account = pwd.getpwuid(uid)
            home = Path(account.pw_dir).resolve()
            has_own_home = home.stat().st_uid == uid  # that of a system account may be / or /bin
        except KeyError, OSError:
            return None
        return cls(uid=uid, gid=account.pw_gid, home=home) if has_own_home else None

    def owns(self, path: Path) -> bool:
        """Return True if a path is in this user's home directory."""
        return path.resolve().is_relative_to(self.home)

    def hand_over(self, file: Path) -> None:
        """Give this user a file in their home directory, and the directories above it, if root owns them.

        It follows no link, so a link that the user creates meanwhile cannot lead to a file outside. Raises OSError.
        """
        if sys.platform == "win32" or not file.is_relative_to(self.home):
            return
        descriptor = os.open(self.home, os.O_RDONLY)
        try:
            for name in file.relative_to(self.home).parts:
                parent = descriptor
                descriptor = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent)
                os.close(parent)
                if os.fstat(descriptor).st_uid == 0:
                    os.fchown(descriptor, self.uid, self.gid)
        finally:
            os.close(descriptor)
