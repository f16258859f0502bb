"""Reads and writes the encrypted file of applied settings on the operator's machine."""

from __future__ import annotations

import hashlib
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from kairos_app.api.retries import retry_read
from kairos_app.cli.signing import Signer
from kairos_app.cli.token_key import own_keys
from kairos_core import PeerId
from kairos_fleet.apply.layers import Layer, Selector, Values, merge
from kairos_fleet.apply.sealing import SealedLayer, blob_of, read_layers, seal_layers
from kairos_fleet.client.backups import BackupClient
from kairos_fleet.rollout.planning import Machine
from kairos_sdk.blobs.store import Blob
from kairos_sdk.errors import OperationError


class FormerKeyError(OperationError):
    """The applied settings are encrypted for an operator key that this computer lacks."""


def selects(selector: Selector, machine: Machine) -> bool:
    """Return True if the settings with this selector are for a machine."""
    return selector.matches(machine.peer, is_master=machine.is_master, site=machine.site)


def values_for(layers: Sequence[Layer], machine: Machine) -> Values:
    """Return the settings that a machine gets from these layers."""
    return merge(each for each in layers if selects(each.selector, machine))


class SettingsFile:
    """Layers of settings, encrypted for the operator, the masters and the machines that each selects.

    The masters pass a key on to a machine that joins later, or replaces a dead one. `target` names the file.
    """

    def __init__(self, signer: Signer, layers: Sequence[Layer], machines: Sequence[Machine]) -> None:
        def recipients(selector: Selector) -> list[PeerId]:
            return [signer.key.peer_id, *(each.peer for each in machines if each.is_master or selects(selector, each))]

        self._signer = signer
        self._content = seal_layers(layers, recipients)
        self._blob = Blob(hashlib.sha256(self._content).hexdigest(), len(self._content))
        self.target = {"sha256": self._blob.digest, "size": self._blob.size} if layers else {}

    def upload(self) -> PeerId:
        """Store the file in the local agent, and return that agent's peer ID. Raises KairosError."""
        with tempfile.TemporaryDirectory(prefix="kairos-settings-") as directory:
            copy = Path(directory, "settings")
            copy.write_bytes(self._content)
            return BackupClient(self._signer.client).upload(copy, self._blob)


def open_layers(
    signer: Signer, target: Mapping[str, Any], machines: Sequence[Machine] = ()
) -> tuple[list[Layer], bool]:
    """Fetch and decrypt a file of settings. Raises OperationError.

    Also return whether `machines` can decrypt all its layers between them.
    """
    sealed = fetch_layers(signer, target)
    keys = [(each, key_of(each, signer)) for each in sealed]
    if not all(key for _, key in keys):
        raise FormerKeyError("the settings are encrypted for a former operator key")
    is_readable = all(any(str(each.peer) in layer.keys for each in machines) for layer in sealed)
    return [each.open(key) for each, key in keys if key], is_readable


def fetch_layers(signer: Signer, target: Mapping[str, Any]) -> list[SealedLayer]:
    """Fetch a file of settings. Raises OperationError."""
    blob = blob_of(target)
    if blob is None:
        return []
    while not (answer := retry_read(signer.client.post, {"size": blob.size}, "blobs", blob.digest, "fetch"))["done"]:
        pass  # the agent waits some seconds before it answers
    content = b"".join(signer.client.download("blobs", blob.digest)) if not answer["result"] else b""
    if hashlib.sha256(content).hexdigest() != blob.digest:
        raise OperationError(answer["result"] or "the file does not match its hash")
    return read_layers(content)


def key_of(layer: SealedLayer, signer: Signer) -> bytes | None:
    """Return the key of a layer, if the signer's key or a former one opens it."""
    return layer.key_for(signer.key) or next(filter(None, map(layer.key_for, own_keys(signer.client))), None)
