"""Encrypts the Secrets of a cluster that was created without `--secrets-encryption`.

A server that has the flag and no key file makes up a key, and keeps it out of the datastore. So it first gets the file
without a key that `k3s secrets-encrypt enable` writes. Kairos writes that itself, because the command needs a running
server, and would overwrite a key in the datastore. Once all servers run with the flag, `rotate-keys` on one of them
creates the key and stores it. The others take it from the datastore at their next start.

`rotate-keys` cannot finish its own interrupted run. It refuses, because the hashes differ, and it would replace a key
that other servers may already write with. `enable` stores the key files as they are, and rewrites all Secrets. It does
so only if encryption is disabled, so Kairos first changes the order of the providers in this server's file.

Source: docs.k3s.io, cli/secrets-encrypt; k3s-io/k3s, pkg/server/handlers/secrets-encrypt.go, pkg/cluster/bootstrap.go
and pkg/daemons/control/deps/deps.go.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path

from kairos_core import EngineError
from kairos_core.host.files import write_whole
from kairos_core.interfaces.secrets_encryption import KeyState, SecretsEncryption
from kairos_core.system.files import is_present
from kairos_engine_k3s.binary import PROGRAM, find_program, program_version
from kairos_engine_k3s.effects import late_encryption_problem
from kairos_engine_k3s.launch import Launch
from kairos_engine_k3s.server_directory import SQLITE, ServerDirectory
from kairos_sdk.datastore.operations import datastore_errors, finish_in_thread
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import run_program

TIMEOUT = 900.0
"""Seconds for k3s to rewrite all Secrets. If its command gives up earlier, the state is UNFINISHED."""

_CONFIG = "cred/encryption-config.json"
_STATE = "cred/encryption-state.json"
_WITHOUT_KEY = {
    "kind": "EncryptionConfiguration",
    "apiVersion": "apiserver.config.k8s.io/v1",
    "resources": [{"resources": ["secrets"], "providers": [{"identity": {}}]}],
}
_SECRETS = "name LIKE '/registry/secrets/%'"


def prevent_own_key(disk: Disk, launch: Launch, *, joins: bool = False) -> None:
    """Keep a server from making up a key if it has run, or `joins` a cluster. Blocks. Raises EngineError."""
    server = disk.path(f"{launch.data_directory}/server")
    config = server / _CONFIG
    if not (launch.is_server and launch.is_on("secrets-encryption")):
        return
    with datastore_errors(f"write {config}"):
        # With an external database, any server may be the one that creates the cluster.
        is_late = (joins and not launch.has_external_database) or is_present(server / "token")
        if is_late and not (is_present(config) and config.stat().st_size):
            server.mkdir(mode=0o700, parents=True, exist_ok=True)
            config.parent.mkdir(mode=0o700, exist_ok=True)
            write_whole(config, json.dumps(_WITHOUT_KEY, separators=(",", ":")).encode())
            os.utime(config, (0, 0))  # so that k3s replaces it if the datastore has one
        elif is_present(config) and not config.stat().st_mtime and _is_disabled(config.read_bytes()):
            _backdate(server)  # a power cut has interrupted `_store_key`, whose newer state file would stop k3s


def _is_disabled(config: bytes) -> bool:
    """Return True if a key file has a key, but makes the API server write clear text."""
    return b'"providers":[{"identity":{}},' in config


def _reordered(config: bytes, *, is_enabled: bool) -> bytes:
    """Return a key file with the provider for clear text last or first, in k3s' format. Raises ValueError."""
    document = json.loads(config)
    try:
        document["resources"][0]["providers"].sort(key=lambda provider: ("identity" in provider) is is_enabled)
    except LookupError, TypeError, AttributeError:
        raise ValueError("k3s' key file has an unknown format") from None
    return json.dumps(document, separators=(",", ":")).encode()


def _backdate(server: Path) -> None:
    """Let the datastore's key files win. k3s exits if one differs, and is newer by the clock of the last writer."""
    for name in (_CONFIG, _STATE):
        with suppress(FileNotFoundError):
            os.utime(server / name, (0, 0))


class K3sSecretsEncryption(SecretsEncryption):
    """`launch` returns how k3s was last started by this process, if it was. The engine holds `changing` in `apply`."""

    def __init__(self, disk: Disk, launch: Callable[[], Launch | None], changing: asyncio.Lock) -> None:
        self._changing = changing
        self._disk = disk
        self._launch = launch

    def state(self) -> KeyState:
        launch = self._running()
        if not (launch.is_server and launch.is_on("secrets-encryption")):
            return KeyState.OFF
        with datastore_errors("read k3s' key for Secrets"):
            config = (self._server.path / _CONFIG).read_bytes()
            recorded = (self._server.path / _STATE).read_text()
        if b'"keys"' not in config:
            return KeyState.MISSING
        # k3s records the hash of a new key file only after it has rewritten the Secrets.
        return KeyState.PRESENT if recorded.endswith(hashlib.sha256(config).hexdigest()) else KeyState.UNFINISHED

    async def create_key(self) -> None:
        program = await asyncio.to_thread(find_program, self._disk.root) or PROGRAM
        if problem := late_encryption_problem(await program_version(program)):  # it would delete the only key
            raise EngineError(problem)
        state = await asyncio.to_thread(self.state)
        if state is KeyState.UNFINISHED:
            async with self._changing:
                await self._store_key(program)
        elif state is KeyState.MISSING:
            await self._run(program, "rotate-keys")

    async def _store_key(self, program: str) -> None:
        """Put this server's key into the datastore, as that of a finished encryption."""
        with datastore_errors("prepare k3s' key for Secrets"):
            recorded = await finish_in_thread(self._disable)
        failure = f"k3s has written another {_CONFIG} than expected"
        try:
            await self._run(program, "enable")
        except EngineError as error:  # the command may give up while the server rewrites the Secrets
            failure = str(error)
        if await asyncio.to_thread(self.state) is not KeyState.PRESENT:
            with datastore_errors("put k3s' key for Secrets back"):
                await finish_in_thread(self._undo_disable, recorded)
            raise EngineError(failure)

    def _disable(self) -> bytes:
        """Write the files from which `enable` makes those of a finished encryption. Return the present state file."""
        server = self._server.path
        config = (server / _CONFIG).read_bytes()
        recorded = (server / _STATE).read_bytes()
        enabled = _reordered(config, is_enabled=True) if _is_disabled(config) else config
        write_whole(server / _CONFIG, _reordered(config, is_enabled=False))
        os.utime(server / _CONFIG, (0, 0))
        # This one must be newer than the files of all other servers, which take it at their next start.
        write_whole(server / _STATE, f"reencrypt_finished-{hashlib.sha256(enabled).hexdigest()}".encode())
        return recorded

    def _undo_disable(self, recorded: bytes) -> None:
        server = self._server.path
        write_whole(server / _STATE, recorded)
        if _is_disabled(config := (server / _CONFIG).read_bytes()):
            write_whole(server / _CONFIG, _reordered(config, is_enabled=True))
        _backdate(server)

    async def _run(self, program: str, command: str) -> None:
        flags = (f"--data-dir={self._server.path.parent}", f"--server=https://127.0.0.1:{self._running().port}")
        await run_program(program, "secrets-encrypt", command, *flags, timeout=TIMEOUT)

    def prepare_start(self) -> None:
        with datastore_errors("prepare k3s for the cluster's key"):
            _backdate(self._server.path)

    @property
    def has_history_to_erase(self) -> bool:
        return not self._running().has_external_database and self._server.kind == "sqlite"

    def erase_history(self) -> None:
        """Source: k3s-io/kine, pkg/drivers/generic. Each row also has the value of the row before it."""
        import sqlite3  # noqa: PLC0415 - few agents need it

        database = self._server.path / SQLITE
        newest = f"SELECT MAX(id) FROM kine WHERE {_SECRETS} GROUP BY name"  # noqa: S608 - a constant
        try:
            with closing(sqlite3.connect(database)) as connection:
                with connection:
                    connection.execute(f"DELETE FROM kine WHERE {_SECRETS} AND id NOT IN ({newest})")  # noqa: S608
                    connection.execute(f"UPDATE kine SET old_value = NULL WHERE {_SECRETS}")  # noqa: S608
                    connection.execute(f"UPDATE kine SET value = NULL WHERE {_SECRETS} AND deleted")  # noqa: S608
                connection.execute("VACUUM")
        except sqlite3.Error as error:
            raise EngineError(f"cannot delete the earlier versions of Secrets from {database}: {error}") from None

    @property
    def _server(self) -> ServerDirectory:
        return ServerDirectory(self._disk, self._running().data_directory)

    def _running(self) -> Launch:
        if (launch := self._launch()) is None:
            raise EngineError("the agent has not started k3s yet")
        return launch
