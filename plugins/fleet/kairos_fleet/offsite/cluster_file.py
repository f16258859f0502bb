"""Encrypts the cluster's file for the operator key, and signs it with that key. No I/O."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Sequence
from io import BytesIO

import pyrage
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from kairos_core import Identity, is_signed_by
from kairos_fleet.backup.archive import recipient_for
from kairos_fleet.errors import FleetError

_CONTEXT = b"kairos cluster file 1"


def seal_cluster_file(text: str, operator: Identity) -> str:
    """Return the value of `p2p.offsite.cluster_file`: the signature, a colon, and the age file in base64."""
    encrypted = BytesIO()
    pyrage.encrypt_io(BytesIO(text.encode()), encrypted, [recipient_for(operator.peer_id.public_key)])
    data = encrypted.getvalue()
    return f"{operator.sign(_CONTEXT + data).hex()}:{b64encode(data).decode()}"


def open_cluster_file(data: bytes, signature: bytes, keys: Sequence[Identity]) -> str:
    """Return the text of an age file that one of these operator keys has signed. Raises FleetError."""
    for key in keys:
        if is_signed_by(key.peer_id, _CONTEXT + data, signature):
            ssh_key = key.private_key.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption())
            text = BytesIO()
            pyrage.decrypt_io(BytesIO(data), text, [pyrage.ssh.Identity.from_buffer(ssh_key)])
            return text.getvalue().decode()
    raise FleetError("the cluster's file in the copy is damaged, or the operator key has not signed it")
