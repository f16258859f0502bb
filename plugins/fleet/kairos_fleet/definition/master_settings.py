"""Keeps the settings that all masters share on this master, so that they outlive the machine that had them first."""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, replace
from itertools import islice
from pathlib import Path
from typing import Any

from kairos_core import Engine, SecretStr
from kairos_core.host.damaged_files import keep_copy, read_json
from kairos_core.interfaces.cluster_settings import EXTERNAL_DB, SettingScope
from kairos_core.system.files import is_present
from kairos_fleet.definition.named_files import Found, find, is_of_the_system
from kairos_fleet.definition.record import INVALID, MAX_NAME, MAX_SHARED, MAX_SHOWN, Shared
from kairos_fleet.files import write_file
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.text import clean

MAX_KEPT = 1000
"""Settings that a master inherits from another master or from a backup, and files that each may name."""

MAX_TEXT = 4096
"""Characters in the name of such a setting, or in the path of such a file."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Kept:
    """A setting of the masters, with its secret value. `is_own` is True if this machine's configuration has set it."""

    scope: SettingScope
    shown: str
    value: SecretStr
    files: tuple[str, ...] = ()
    is_own: bool = False


type Table = Mapping[str, Kept]


def shown_text(text: str, limit: int = MAX_SHOWN) -> str:
    """Return a setting's name or value for the definition. A long one is cut, and ends in its hash."""
    text = clean(text, len(text))
    suffix = f"... ({hashlib.sha256(text.encode()).hexdigest()[:12]})"
    return text if len(text) <= limit else text[: limit - len(suffix)] + suffix


def public(table: Table) -> dict[str, Shared]:
    """Return the settings for the definition: without secrets, and of very many only the most important."""
    names = sorted(table, key=lambda name: (table[name].scope is SettingScope.SHARED, name))[:MAX_SHARED]
    return {shown_text(name, MAX_NAME): Shared(table[name].scope, table[name].shown) for name in names}


def encode(table: Table) -> dict[str, Any]:
    """Return the settings in JSON types, with their secrets."""
    return {
        name: {"scope": each.scope.value, "shown": each.shown, "value": each.value.get_secret_value()}
        | {"files": list(each.files), "is_own": each.is_own}
        for name, each in table.items()
    }


def decode(value: Any) -> dict[str, Kept] | None:
    """Parse the result of `encode`. Return None if it is invalid."""
    try:
        return {
            clean(name, MAX_TEXT): Kept(
                scope=SettingScope(each["scope"]),
                shown=clean(each["shown"], MAX_SHOWN),
                value=SecretStr(str(each["value"])),
                files=tuple(clean(path, MAX_TEXT) for path in each["files"][:MAX_KEPT]),
                is_own=each["is_own"] is True,
            )
            for name, each in islice(value.items(), MAX_KEPT)
        }
    except INVALID:
        return None


class MasterSettings:
    """The cluster's settings on this machine: its own, and those that it has inherited. Calls block.

    `database` is this machine's `p2p.auto.ha.external_db`. `has_database` tells whether the masters report an external
    database. Stored settings, as in a backup, may omit that value.
    """

    def __init__(
        self,
        engine: Engine | None,
        file: Path,
        *,
        database: SecretStr | None = None,
        has_database: Callable[[], bool] = lambda: False,
    ) -> None:
        self._engine = engine.cluster_settings() if engine else None
        self._file = file
        self._creation_mark = file.with_name("creates-cluster")
        self._database = database
        self._has_database = has_database
        if self._engine is not None:
            self._engine.use_database(database)

    def effective(self) -> Table:
        """Return the settings with which this machine runs as a master. Raises EngineError."""
        saved = self._saved()
        own = self._own()
        table = {name: each for name, each in (saved or {}).items() if not _is_removable(each)}
        if self.is_creating:
            table = self._for_new_cluster()
        for name, each in own.items():
            is_late = saved is not None and (name not in saved or saved[name].scope is SettingScope.SHARED)
            # The cluster was not created with this one, so the user must be able to remove it again. A database that
            # was added by mistake is never saved, because the API server then has the data of another cluster.
            is_removable = is_late and _is_fixed(each) and not self._is_database(name)
            table[name] = replace(each, scope=SettingScope.SHARED) if is_removable else each
        return table

    def begin_cluster(self) -> None:
        """Add the engine's settings for a new cluster, until `save` keeps them with the others. Raises KairosError."""
        if self._for_new_cluster():
            with disk_errors(f"write {self._creation_mark}"):
                write_file(self._creation_mark, b"")

    @property
    def is_creating(self) -> bool:
        """True while this master has settings from `begin_cluster` that are not saved yet."""
        return is_present(self._creation_mark) and not is_present(self._file)

    def database_in(self, table: Table) -> Table:
        """Return those of the settings that select an external database."""
        return {name: each for name, each in table.items() if self._is_database(name)}

    def use(self) -> None:
        """Give the engine the settings that this machine's configuration lacks. Raises EngineError."""
        if self._engine is not None:
            self._engine.inherit({name: each.value for name, each in self.effective().items()})

    def files(self) -> Found:
        """Read the files that this machine's settings as a master name. Raises KairosError."""
        paths = (path for each in self.effective().values() for path in each.files)
        return find(paths, self.is_generated)

    def digest_for_workers(self, table: Table) -> str:
        """Return a hash of those settings that a worker gets from a master when it starts."""
        read = {
            name: each.shown for name, each in table.items() if self._engine and self._engine.is_read_by_workers(name)
        }
        return hashlib.sha256(json.dumps(read, sort_keys=True).encode()).hexdigest()[:16]

    def is_generated(self, path: str) -> bool:
        """Return True if the engine creates this file by itself."""
        return self._engine is not None and self._engine.is_generated(path)

    def check(self, theirs: Table, provided: Collection[str] = (), *, may_move: bool = False) -> None:
        """Raise KairosError if this machine, with the `provided` files, cannot be a master with these settings.

        With `may_move`, this machine may know the cluster's external database under another address.
        """
        if self._engine is None:
            return
        theirs = self._shown_anew(theirs)
        try:  # the engine names a setting that has its default value only if it has inherited that setting
            self._engine.inherit({name: each.value for name, each in theirs.items()})
            own = self._own()
        finally:
            self.use()
        for name in sorted({*own, *theirs}):
            mine = own.get(name)
            wanted = theirs.get(name)
            may_differ = self._is_database(name) and (may_move if wanted else self._is_database_omitted(theirs))
            if mine and _is_fixed(wanted or mine) and mine.shown != (wanted and wanted.shown) and not may_differ:
                created = f"with {wanted.shown}" if wanted else "without it"
                label = f"{EXTERNAL_DB} ({name})" if self._database and self._is_database(name) else name
                raise OperationError(
                    f"this machine's configuration sets {label} to {mine.shown}, but the cluster was created "
                    f"{created}. Remove that setting, and restart the agent"
                )
            for path in (own if mine else theirs)[name].files:
                if not (os.path.normpath(path) in provided or os.path.exists(path) or is_of_the_system(path)):
                    raise OperationError(
                        f"the masters' setting {name} needs the file {path}. Copy it to that machine, or add it to "
                        "p2p.files"
                    )

    def take_over(self, theirs: Table, *, may_move: bool = False) -> None:
        """Replace the inherited settings. They take effect after `use`. See `check`. Raises KairosError."""
        if self._engine is not None and self._is_database_omitted(theirs):
            if not (self._database or self.database_in(self.effective())):
                raise OperationError(
                    f"the masters' saved settings lack {EXTERNAL_DB}. Add that setting to this machine's "
                    "configuration, and restart the agent"
                )
            theirs = {**theirs, **self.database_in(self._saved() or {})}
        self.check(theirs, may_move=may_move)
        self.save({name: replace(each, is_own=False) for name, each in theirs.items()})

    def save(self, table: Table) -> None:
        """Save settings that are known to work. Raises OperationError."""
        content = json.dumps(encode(table)).encode()
        if table != self._saved():
            with disk_errors(f"write {self._file}"):
                write_file(self._file, content)
        keep_copy(self._file, content)

    def forget(self) -> None:
        """Delete the settings and their secrets, because this machine is no longer their master.

        Raises OperationError.
        """
        with disk_errors(f"delete {self._file}"):
            self._creation_mark.unlink(missing_ok=True)
            self._file.unlink(missing_ok=True)
        keep_copy(self._file, None)

    def _is_database(self, name: str) -> bool:
        return self._engine is not None and self._engine.is_database(name)

    def _is_database_omitted(self, theirs: Table) -> bool:
        return self._has_database() and not self.database_in(theirs)

    def _own(self) -> dict[str, Kept]:
        return {
            each.name: Kept(
                scope=each.scope, shown=shown_text(each.shown), value=each.value, files=each.files, is_own=True
            )
            for each in (self._engine.own() if self._engine else ())
        }

    def _for_new_cluster(self) -> dict[str, Kept]:
        return {
            each.name: Kept(scope=each.scope, shown=shown_text(each.shown), value=each.value, files=each.files)
            for each in (self._engine.for_new_cluster() if self._engine else ())
        }

    def _saved(self) -> Table | None:
        try:
            table = decode(read_json(self._file))
        except FileNotFoundError:
            return None
        except OSError, ValueError:
            raise OperationError(f"cannot read {self._file}. Copy it from another master, or delete it") from None
        return None if table is None else self._shown_anew(table)

    def _shown_anew(self, table: Table) -> Table:
        """Hide the secrets that settings from a file, a backup or another master may still show."""
        result = dict(table)
        for name, each in table.items():
            if self._engine is not None and (shown := self._engine.show(name, each.value)) is not None:
                result[name] = replace(each, shown=shown_text(shown))
        return result


def _is_fixed(setting: Kept) -> bool:
    return setting.scope is SettingScope.CREATION


def _is_removable(setting: Kept) -> bool:
    """Return True if a setting ends when it is removed from this machine's configuration."""
    return setting.is_own and setting.scope is SettingScope.SHARED
