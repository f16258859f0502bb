"""The record of an adoption, from which an interrupted one continues, and the machine gets its own files again.

It is `adopted.json` in the engine's state directory. `confirmed` is a hash of k3s' arguments, its token and the edited
files, once k3s has worked under Kairos. A hand-back returns the earlier files only if that hash still matches.
"""

from __future__ import annotations

import hashlib
import json
from dataclasses import asdict, dataclass, field
from typing import Any

from kairos_core import EngineError
from kairos_engine_k3s.launch import MEMORY
from kairos_engine_k3s.tokens import TokenState, password
from kairos_sdk.engine.foreign import ADOPTED
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """What an adoption changes on this machine.

    `service` and `invocation` are those of the earlier unit. `changes` has the new text of each file, or None if it is
    removed. Each file in `kept` has a copy that ends in .before-kairos. `confirmed` is set once k3s has worked under
    Kairos: the `fingerprint` at that time.
    """

    summary: dict[str, Any]
    service: str
    invocation: str
    data_directory: str
    changes: dict[str, str | None] = field(repr=False)
    kept: list[str]
    confirmed: str = ""

    @classmethod
    def read(cls, disk: Disk) -> Record | None:
        """Return this machine's record, or None if it was not adopted. Raises EngineError."""
        text = disk.read(ADOPTED)
        try:
            return None if text is None else cls(**json.loads(text))
        except ValueError, TypeError:
            raise EngineError(f"{ADOPTED} is damaged, or from a newer Kairos") from None

    def save(self, disk: Disk) -> None:
        """Write the record to the disk. Raises EngineError."""
        disk.write(File(ADOPTED, json.dumps(asdict(self), indent=1)))

    def fingerprint(self, disk: Disk) -> str:
        """Return a hash of all that the earlier files stand for: k3s' arguments, its token, and the edited files."""
        token = password(TokenState.decode(disk.read(MEMORY)).written)
        parts = [disk.state().running, token, *map(disk.read, self.changes)]
        return hashlib.sha256(json.dumps(parts).encode()).hexdigest()
