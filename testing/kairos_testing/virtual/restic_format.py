"""Reads and writes a restic repository of version 1, with one chunk for each file and one pack for each chunk.

Source: restic's manual, "References".
"""

from __future__ import annotations

import hashlib
import json
import os
import struct
from base64 import b64decode, b64encode
from dataclasses import dataclass
from typing import Any, Protocol

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

_KINDS = ("data", "tree")
_POLYNOMIAL = "3da3358b4dc173"  # irreducible, as restic demands; nothing here splits files with it
_SCRYPT = {"N": 2, "r": 1, "p": 1}  # the least work


class Backend(Protocol):
    """The files of a repository, by paths such as `index/ID`."""

    def list(self, directory: str) -> list[str]: ...

    def read(self, path: str) -> bytes: ...

    def write(self, path: str, content: bytes) -> None: ...

    def delete(self, path: str) -> None: ...


class WrongPassword(Exception):
    pass


@dataclass(frozen=True, slots=True)
class _Key:
    """64 bytes: a key for AES-256, and the two halves of a key for Poly1305-AES."""

    secret: bytes

    @classmethod
    def derive(cls, password: str, salt: bytes) -> _Key:
        return cls(hashlib.scrypt(password.encode(), salt=salt, n=_SCRYPT["N"], r=_SCRYPT["r"], p=_SCRYPT["p"]))

    def encrypt(self, plain: bytes) -> bytes:
        nonce = os.urandom(16)
        ciphertext = _counter_mode(self.secret[:32], nonce, plain)
        return nonce + ciphertext + self._tag(nonce, ciphertext)

    def decrypt(self, data: bytes) -> bytes:
        nonce = data[:16]
        ciphertext = data[16:-16]
        if self._tag(nonce, ciphertext) != data[-16:]:
            raise WrongPassword
        return _counter_mode(self.secret[:32], nonce, ciphertext)

    def _tag(self, nonce: bytes, ciphertext: bytes) -> bytes:
        return Poly1305.generate_tag(self.secret[48:] + _counter_mode(self.secret[32:48], nonce, bytes(16)), ciphertext)


def create(backend: Backend, password: str) -> None:
    """Write the key and the configuration of a new repository."""
    master = os.urandom(64)
    salt = os.urandom(64)
    parts = {"encrypt": _text(master[:32]), "mac": {"k": _text(master[32:48]), "r": _text(master[48:])}}
    sealed = _Key.derive(password, salt).encrypt(json.dumps(parts).encode())
    _save(
        backend, "keys", json.dumps({"kdf": "scrypt", **_SCRYPT, "salt": _text(salt), "data": _text(sealed)}).encode()
    )
    config = {"version": 1, "id": os.urandom(32).hex(), "chunker_polynomial": _POLYNOMIAL}
    backend.write("config", _Key(master).encrypt(json.dumps(config).encode()))


class Repository:
    """An open repository. Raises WrongPassword."""

    def __init__(self, backend: Backend, password: str) -> None:
        self._backend = backend
        file = json.loads(backend.read(backend.list("keys")[0]))
        parts = json.loads(_Key.derive(password, b64decode(file["salt"])).decrypt(b64decode(file["data"])))
        self._key = _Key(b"".join(map(b64decode, (parts["encrypt"], parts["mac"]["k"], parts["mac"]["r"]))))
        self.latest = max(map(self._read, backend.list("snapshots")), key=lambda each: each["time"], default=None)
        self._indexes = backend.list("index")
        packs = (pack for path in self._indexes for pack in self._read(path)["packs"])
        self._packs = {pack["blobs"][0]["id"]: pack for pack in packs}  # by chunk
        self._new: list[Any] = []

    def read_chunk(self, chunk: str) -> bytes:
        pack = self._packs[chunk]
        return self._key.decrypt(self._backend.read(f"data/{pack['id']}")[: pack["blobs"][0]["length"]])

    def add_chunk(self, kind: str, content: bytes) -> str:
        """Store the content of a file ("data") or a directory ("tree") unless it is known, and return its ID."""
        chunk = hashlib.sha256(content).hexdigest()
        if chunk not in self._packs:
            sealed = self._key.encrypt(content)
            header = self._key.encrypt(struct.pack("<BI", _KINDS.index(kind), len(sealed)) + bytes.fromhex(chunk))
            name = _save(self._backend, "data", sealed + header + struct.pack("<I", len(header)))
            self._packs[chunk] = {
                "id": name,
                "blobs": [{"id": chunk, "type": kind, "offset": 0, "length": len(sealed)}],
            }
            self._new.append(self._packs[chunk])
        return chunk

    def add_snapshot(self, snapshot: dict[str, Any]) -> None:
        if self._new:
            self._write("index", {"packs": self._new})
        self._write("snapshots", snapshot)

    def repair_index(self) -> None:
        """Index the packs that no index names, from their headers."""
        known = {f"data/{pack['id']}" for pack in self._packs.values()}
        packs = []
        for path in sorted(set(self._backend.list("data")) - known):
            content = self._backend.read(path)
            header = self._key.decrypt(content[-4 - int.from_bytes(content[-4:], "little") : -4])
            kind, length, chunk = struct.unpack("<BI32s", header)
            blob = {"id": chunk.hex(), "type": _KINDS[kind], "offset": 0, "length": length}
            packs.append({"id": path.removeprefix("data/"), "blobs": [blob]})
        self._write("index", {"packs": packs})

    def prune(self, used: set[str]) -> None:
        """Delete all other chunks, and merge the indexes."""
        self._write("index", {"packs": [self._packs[chunk] for chunk in sorted(used)]})
        unused = [f"data/{pack['id']}" for chunk, pack in self._packs.items() if chunk not in used]
        for path in (*self._indexes, *unused):
            self._backend.delete(path)

    def _read(self, path: str) -> Any:
        return json.loads(self._key.decrypt(self._backend.read(path)))

    def _write(self, directory: str, content: object) -> None:
        _save(self._backend, directory, self._key.encrypt(json.dumps(content).encode()))


def _save(backend: Backend, directory: str, content: bytes) -> str:
    name = hashlib.sha256(content).hexdigest()
    backend.write(f"{directory}/{name}", content)
    return name


def _counter_mode(key: bytes, nonce: bytes, data: bytes) -> bytes:
    return Cipher(algorithms.AES(key), modes.CTR(nonce)).encryptor().update(data)


def _text(data: bytes) -> str:
    return b64encode(data).decode()
