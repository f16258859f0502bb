"""Encrypts the cluster's file for the operator key, signs it with that key, and notices when it is outdated."""

from __future__ import annotations

import hmac
import json
from base64 import b64decode, b64encode
from collections.abc import Sequence
from io import BytesIO
from pathlib import Path

import pyrage
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from kairos_core import Identity, KairosError, PeerId
from kairos_core.crypto.identity import is_signed_by
from kairos_core.host.files import read_documents
from kairos_fleet.backup.archive import recipient_for
from kairos_sdk.errors import OperationError
from kairos_sdk.offsite.index import IndexKey
from kairos_sdk.offsite_settings import OffsiteSettings

_CONTEXT = b"kairos cluster file 1"


def seal_cluster_file(text: str, operator: Identity) -> str:
    """Return the value of `p2p.offsite.cluster_file`: the signature, a colon, and the age file in base64."""
    encrypted = BytesIO()
    pyrage.encrypt_io(BytesIO(text.encode()), encrypted, [recipient_for(operator.peer_id.public_key)])
    data = encrypted.getvalue()
    return f"{operator.sign(_CONTEXT + data).hex()}:{b64encode(data).decode()}"


def split_cluster_file(setting: str) -> tuple[bytes, bytes]:
    """Return the age file and the signature in the result of `seal_cluster_file`. Raises OperationError."""
    signature, _, encoded = setting.partition(":")
    try:
        return b64decode(encoded, validate=True), bytes.fromhex(signature)
    except ValueError:
        raise OperationError("p2p.offsite.cluster_file is not valid. Run `kairos backup mirror` again") from None


def is_sealed_by(setting: str, operator: PeerId) -> bool:
    """Return True if this operator key has made the value of `p2p.offsite.cluster_file`."""
    try:
        data, signature = split_cluster_file(setting)
    except OperationError:
        return False
    return is_signed_by(operator, _CONTEXT + data, signature)


def fingerprint_of_files(paths: Sequence[str], settings: OffsiteSettings) -> str:
    """Return a value that changes with a machine's own configuration files, or "" if they cannot be read.

    All members can read it. So it depends on the writers' secret, and does not help to guess a password in the files.
    """
    try:
        texts = [text for _, text in read_documents([Path(each) for each in paths], defaults=())]
        secret = IndexKey.from_settings(settings).secret
    except KairosError:
        return ""
    return hmac.digest(secret, b"files " + json.dumps(texts).encode(), "sha256").hex()[:16]


def open_cluster_file(data: bytes, signature: bytes, keys: Sequence[Identity]) -> str:
    """Return the text of an age file that one of these operator keys has signed. Raises OperationError."""
    for key in keys:
        if is_signed_by(key.peer_id, _CONTEXT + data, signature):
            ssh_key = key.private_key.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption())
            text = BytesIO()
            pyrage.decrypt_io(BytesIO(data), text, [pyrage.ssh.Identity.from_buffer(ssh_key)])
            return text.getvalue().decode()
    raise OperationError("the cluster's file in the copy is damaged, or the operator key has not signed it")
