"""An optional ability of an engine: starts an API server on a snapshot, apart from the running cluster."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from pathlib import Path

from kairos_core.interfaces.datastore import Snapshot
from kairos_core.model import NodePlan
from kairos_core.settings import SecretStr

__all__ = ["BackupTest", "Sandbox"]


class Sandbox(ABC):
    """Runs programs that reach no network and cannot change this machine's files. Methods raise EngineError, OSError.

    They see none of the files in /etc, /run, /tmp and /var. `addresses` are the sandbox's own: IPv4, then IPv6.
    """

    addresses = ("192.0.2.1", "2001:db8::1")

    @abstractmethod
    def path(self, name: str) -> Path:
        """Return where the file or directory is that the programs see at an absolute path.

        Called before the first program runs, this also hides what the machine has at that path.
        """

    @abstractmethod
    async def run(self, program: Path, arguments: Sequence[str], environment: Mapping[str, str] | None = None) -> str:
        """Run a copy of a program until it exits, and return the end of its output. `arguments` begin with its name."""

    @abstractmethod
    async def start(
        self, program: Path, arguments: Sequence[str], environment: Mapping[str, str] | None = None
    ) -> None:
        """Like `run`, but leave the program running. The test fails if it exits."""


class BackupTest(ABC):
    """The engine's part of `kairos backup test`. `Engine.backup_test` returns it."""

    @abstractmethod
    async def start(
        self, sandbox: Sandbox, backup: tuple[Path, Snapshot], plan: NodePlan, settings: Mapping[str, SecretStr]
    ) -> str:
        """Restore a snapshot's directory in the sandbox, and start an API server that listens on 127.0.0.1.

        Called on a ready master, with a first master's `plan`. `settings` are the backup's, as for
        `ClusterSettings.inherit`; the files that they name are in the sandbox already. Return the path at which an
        administrator's kubeconfig appears in the sandbox. Raises EngineError, OSError, ValueError.
        """
