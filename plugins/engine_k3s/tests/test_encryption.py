"""The steps of one server when an existing cluster gets `--secrets-encryption`."""

from __future__ import annotations

import asyncio
import hashlib
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from kairos_engine_k3s.encryption import K3sSecretsEncryption, prevent_own_key
from kairos_engine_k3s.launch import DATA_DIRECTORY, HOME, Launch

from kairos_core import EngineError
from kairos_core.interfaces.secrets_encryption import KeyState
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk

LAUNCH = Launch("k3s", ("server", "--secrets-encryption"), {})
SERVER = f"{DATA_DIRECTORY}/server"
CONFIG = f"{SERVER}/cred/encryption-config.json"
STATE = f"{SERVER}/cred/encryption-state.json"
WITH_KEY = '{"resources":[{"providers":[{"secretbox":{"keys":[]}},{"identity":{}}]}]}'
DISABLED = '{"resources":[{"providers":[{"identity":{}},{"secretbox":{"keys":[]}}]}]}'
FINISHED = f"reencrypt_finished-{hashlib.sha256(WITH_KEY.encode()).hexdigest()}"


@pytest.fixture
def disk(tmp_path: Path) -> Disk:
    return Disk(HOME, tmp_path)


def server_without_key(disk: Disk, version: str, commands: str) -> K3sSecretsEncryption:
    """Return a running server, whose `k3s secrets-encrypt` runs some shell commands."""
    prevent_own_key(disk, LAUNCH, joins=True)
    disk.write(File(STATE, "start-0"))
    script = f'#!/bin/sh\n[ "$1" = --version ] && exec echo "k3s version {version} (0)"\ncd {disk.root}\n{commands}\n'
    disk.write(File("/usr/local/bin/k3s", script, 0o755))
    return K3sSecretsEncryption(disk, lambda: LAUNCH, asyncio.Lock())


def test_only_the_first_start_of_a_cluster_makes_up_a_key(disk: Disk) -> None:
    prevent_own_key(disk, LAUNCH)
    assert disk.read(CONFIG) is None
    disk.write(File(f"{SERVER}/token", "of an earlier start"))
    prevent_own_key(disk, LAUNCH)
    assert '"providers":[{"identity":{}}]' in disk.read(CONFIG)
    assert disk.path(CONFIG).stat().st_mtime == 0, "the datastore's file must win"
    disk.write(File(CONFIG, WITH_KEY))
    prevent_own_key(disk, LAUNCH)
    assert disk.read(CONFIG) == WITH_KEY


async def test_a_key_whose_command_has_given_up_is_unfinished(disk: Disk) -> None:
    server = server_without_key(disk, "v1.36.3+k3s1", f"printf '{WITH_KEY}' >.{CONFIG}; echo deadline exceeded; exit 1")
    assert server.state() is KeyState.MISSING
    with pytest.raises(EngineError, match="deadline exceeded"):
        await server.create_key()
    assert server.state() is KeyState.UNFINISHED


@pytest.mark.parametrize("config", [WITH_KEY, DISABLED], ids=["interrupted once", "interrupted again"])
@pytest.mark.parametrize("code", [0, 1], ids=["in time", "too slow for the command"])
async def test_an_interrupted_rewrite_is_finished_with_the_same_key(disk: Disk, config: str, code: int) -> None:
    enable = f"[ $2 = enable ] && cp .{CONFIG} before && printf '{WITH_KEY}' >.{CONFIG} && cp -p .{STATE} stored"
    server = server_without_key(disk, "v1.39.0+k3s1", f"{enable}; exit {code}")
    disk.write(File(CONFIG, config))
    assert server.state() is KeyState.UNFINISHED
    await server.create_key()
    assert server.state() is KeyState.PRESENT
    assert (disk.read("/before"), disk.read("/stored")) == (DISABLED, FINISHED)
    assert disk.path("/stored").stat().st_mtime, "servers with a newer state file would not start"


async def test_a_server_that_cannot_store_its_key_keeps_writing_with_it(disk: Disk) -> None:
    server = server_without_key(disk, "v1.39.0+k3s1", "echo connection refused; exit 1")
    disk.write(File(CONFIG, WITH_KEY))
    with pytest.raises(EngineError, match="connection refused"):
        await server.create_key()
    assert (server.state(), disk.read(CONFIG)) == (KeyState.UNFINISHED, WITH_KEY)


async def test_the_files_of_the_datastore_win_after_a_power_cut_while_the_key_is_stored(disk: Disk) -> None:
    server = server_without_key(disk, "v1.39.0+k3s1", "cp -a var .image; exit 1")
    disk.write(File(CONFIG, WITH_KEY))
    with pytest.raises(EngineError):
        await server.create_key()
    disk.path("/var").rename(disk.path("/later"))
    disk.path("/.image").rename(disk.path("/var"))
    prevent_own_key(disk, LAUNCH)
    assert [disk.path(name).stat().st_mtime for name in (CONFIG, STATE)] == [0, 0]


@pytest.mark.parametrize(("version", "reason"), [("v1.36.3+k3s1", "hash mismatch"), ("v1.34.1+k3s1", "First upgrade")])
async def test_a_server_that_creates_no_key_says_why(disk: Disk, version: str, reason: str) -> None:
    with pytest.raises(EngineError, match=reason):
        await server_without_key(disk, version, "echo hash mismatch; exit 1").create_key()


def test_sqlite_keeps_no_clear_text_of_a_secret(disk: Disk) -> None:
    database = disk.path(f"{SERVER}/db/state.db")
    database.parent.mkdir(parents=True)
    rows = [
        ("/registry/secrets/default/kept", 0, b"clear text", None),
        ("/registry/configmaps/default/other", 0, b"first", None),
        ("/registry/configmaps/default/other", 0, b"second", b"first"),
        ("/registry/secrets/default/kept", 0, b"encrypted", b"clear text"),
        ("/registry/secrets/default/deleted", 1, b"clear text", b"clear text"),
    ]
    with closing(sqlite3.connect(database)) as connection, connection:
        connection.execute("PRAGMA journal_mode = WAL")
        connection.execute("CREATE TABLE kine (id INTEGER PRIMARY KEY, name, deleted, value, old_value)")
        connection.executemany("INSERT INTO kine VALUES (NULL, ?, ?, ?, ?)", rows)
    server = K3sSecretsEncryption(disk, lambda: LAUNCH, asyncio.Lock())
    assert server.has_history_to_erase
    server.erase_history()
    assert not any(b"clear text" in file.read_bytes() for file in database.parent.iterdir())
    with closing(sqlite3.connect(database)) as connection:
        left = connection.execute("SELECT id, value FROM kine").fetchall()
    assert left == [(2, b"first"), (3, b"second"), (4, b"encrypted"), (5, None)]
