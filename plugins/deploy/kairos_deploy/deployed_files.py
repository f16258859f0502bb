"""Remembers which configuration file this computer has left on each machine.

A machine's file that is still the same may be replaced without a question: the user has edited their own copy. Any
other one has changes from somewhere else. The record is beside the cluster's file, so it is copied together with it.
"""

from __future__ import annotations

import hashlib
import hmac
import json
import re
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from kairos_core.host.files import write_whole
from kairos_core.yaml.verbatim import dump_yaml
from kairos_deploy.file_settings import differing, settings_of

ANY_MACHINE = ""
"""Stands for the last file that this computer has created or begun to install. A machine may have got that by hand, or
in an interrupted run."""


def deployed_mark(config: Path) -> Path:
    """Return the file that each successful deployment of a configuration file writes."""
    return config.with_name(f".{config.name}.deployed")


class DeployedFiles:
    """The record of one configuration file. A damaged record only causes questions."""

    def __init__(self, config: Path) -> None:
        self._file = config.with_name(f".{config.name}.checksums")
        self._digests: dict[str, str] = {}
        self._settings: dict[str, dict[str, str]] = {}  # for each of these files, a checksum of each setting
        self._unrecorded_until = 0.0  # the end of the last deployment by a Kairos that kept no record
        self._is_copy = False  # the file has come here without a record, as from Git
        try:
            saved = json.loads(self._file.read_bytes())
            self._digests = dict(saved["digests"])
            self._unrecorded_until = float(saved["unrecorded_until"])
            self._settings = {digest: dict(each) for digest, each in dict(saved.get("settings", {})).items()}
            self._is_copy = saved.get("is_copy") is True
        except FileNotFoundError:
            with suppress(OSError):
                self._unrecorded_until = deployed_mark(config).stat().st_mtime
            self._is_copy = not self._unrecorded_until
        except OSError, ValueError, LookupError, TypeError:
            pass

    def is_own(self, machine: str, text: str, age: float | None) -> bool:
        """Return True if a machine's file is from this computer. `age` is in seconds, by the machine's clock."""
        if machine in self._digests:
            return _digest(text) in (self._digests[machine], self._digests.get(ANY_MACHINE))
        if _digest(text) in self._digests.values():  # under another host name, or copied by hand
            return True
        return age is not None and 0 < time.time() - age <= self._unrecorded_until

    def is_merged(self, machine: str, theirs: str, ours: str) -> bool:
        """Return True if our file has all that others have changed on a machine, as after `git pull`."""
        recorded = self._settings.get(self._digests.get(machine, ""))
        if recorded is None or not _comments(theirs) <= _comments(ours):
            return False
        settings = settings_of(theirs)
        names = differing(settings, settings_of(ours))
        return all(_checksum(settings, name) == recorded.get(name) for name in names)

    def is_unknown(self, machine: str) -> bool:
        """Return True if nothing tells whether a machine's file is older or newer than this computer's."""
        return self._is_copy and machine not in self._digests

    def record_creation(self, text: str) -> None:
        """Record that this computer has written the cluster's first file, so any other one is from somewhere else."""
        self._is_copy = False
        self.record({ANY_MACHINE: text})

    def record(self, texts: dict[str, str]) -> None:
        """Record the files that some machines have now, unless the directory is read-only."""
        self._digests |= {machine: _digest(text) for machine, text in texts.items()}
        for text in set(texts.values()):
            settings = settings_of(text)
            self._settings[_digest(text)] = {name: _checksum(settings, name) or "" for name in settings}
        saved = {
            "digests": self._digests,
            "settings": {digest: each for digest, each in self._settings.items() if digest in self._digests.values()},
            "unrecorded_until": self._unrecorded_until,
            "is_copy": self._is_copy,
        }
        with suppress(OSError):
            write_whole(self._file, json.dumps(saved).encode())


def _comments(text: str) -> set[str]:
    return set(re.findall(r"#.*", text))


def _checksum(settings: dict[str, Any], name: str) -> str | None:
    """Return None if a setting is missing. The token is the key, so that the record helps nobody guess a password."""
    if name not in settings:
        return None
    key = dump_yaml([settings.get("p2p.network_token")])
    return hmac.new(key.encode(), dump_yaml([name, settings[name]]).encode(), "sha256").hexdigest()


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()
