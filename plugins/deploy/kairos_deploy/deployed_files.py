"""Remembers which configuration file this computer has left on each machine.

A machine's file that is still the same may be replaced without a question: the user has edited their own copy. Any
other one has changes from somewhere else. The record is beside the cluster's file, so it is copied together with it.
"""

from __future__ import annotations

import hashlib
import json
import time
from contextlib import suppress
from pathlib import Path

from kairos_core.host.files import write_whole

ANY_MACHINE = ""
"""Stands for the last file that this computer has created or begun to install. A machine may have got that by hand, or
in an interrupted run."""


def deployed_mark(config: Path) -> Path:
    """Return the file that each successful deployment of a configuration file writes."""
    return config.with_name(f".{config.name}.deployed")


class DeployedFiles:
    """The record of one configuration file. A missing or damaged record only causes questions."""

    def __init__(self, config: Path) -> None:
        self._file = config.with_name(f".{config.name}.checksums")
        self._digests: dict[str, str] = {}
        self._unrecorded_until = 0.0  # the end of the last deployment by a Kairos that kept no record
        try:
            saved = json.loads(self._file.read_bytes())
            self._digests = dict(saved["digests"])
            self._unrecorded_until = float(saved["unrecorded_until"])
        except FileNotFoundError:
            with suppress(OSError):
                self._unrecorded_until = deployed_mark(config).stat().st_mtime
        except (OSError, ValueError, LookupError, TypeError):
            pass

    def is_own(self, machine: str, text: str, age: float | None) -> bool:
        """Return True if a machine's file is from this computer. `age` is in seconds, by the machine's clock."""
        if machine in self._digests:
            return _digest(text) in (self._digests[machine], self._digests.get(ANY_MACHINE))
        if _digest(text) in self._digests.values():  # under another host name, or copied by hand
            return True
        return age is not None and 0 < time.time() - age <= self._unrecorded_until

    def record(self, texts: dict[str, str]) -> None:
        """Record the files that some machines have now, unless the directory is read-only."""
        self._digests |= {machine: _digest(text) for machine, text in texts.items()}
        content = json.dumps({"digests": self._digests, "unrecorded_until": self._unrecorded_until})
        with suppress(OSError):
            write_whole(self._file, content.encode())


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()
