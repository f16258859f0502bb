"""The encrypted file of `kairos apply`. Only the operator, the masters and the selected machines can read a setting.

Each layer has a new random key in each file. The key is sealed for the operator key, and for the machines that are
masters or selected at that time. A machine that is selected later gets the key from one of those.
"""

from __future__ import annotations

import json
import secrets
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from kairos_core import Identity, PeerId
from kairos_core.crypto.seal import seal_for, unseal
from kairos_fleet.apply.layers import Layer, Selector, decode_content, encode_content
from kairos_sdk.blobs.store import Blob
from kairos_sdk.errors import OperationError

KIND = "settings"

_CONTEXT = b"kairos fleet settings"
_NONCE = bytes(12)  # each key encrypts one message


@dataclass(frozen=True, slots=True)
class SealedLayer:
    """Encrypted settings for selected machines. `keys` has their key, encrypted for each recipient, by peer ID."""

    selector: Selector
    keys: Mapping[str, str] = field(repr=False)
    data: str = field(repr=False)

    def key_for(self, identity: Identity) -> bytes | None:
        """Return the key of these settings if this identity is one of the recipients. Raises ProtocolError."""
        sealed = self.keys.get(str(identity.peer_id))
        return unseal(identity, b64decode(sealed), _CONTEXT) if sealed else None

    def open(self, key: bytes) -> Layer:
        """Decrypt this layer of settings. Raises OperationError for a wrong key."""
        try:
            return decode_content(self.selector, AESGCM(key).decrypt(_NONCE, b64decode(self.data), _CONTEXT))
        except InvalidTag, ValueError:
            raise OperationError("the key does not decrypt the applied settings") from None


def seal_layers(layers: Sequence[Layer], recipients: Callable[[Selector], Iterable[PeerId]]) -> bytes:
    """Encrypt each layer of settings for its recipients, and return the content of the settings file."""
    sealed = []
    for layer in layers:
        key = secrets.token_bytes(32)
        keys = {
            str(peer): b64encode(seal_for(peer, key, _CONTEXT, secrets.token_bytes(32))).decode()
            for peer in recipients(layer.selector)
        }
        data = b64encode(AESGCM(key).encrypt(_NONCE, encode_content(layer), _CONTEXT)).decode()
        sealed.append(asdict(SealedLayer(layer.selector, keys, data)))
    return json.dumps({"layers": sealed}).encode()


def read_layers(content: bytes) -> list[SealedLayer]:
    """Parse the encrypted settings file into its layers. The operator has signed the file's hash."""
    return [
        SealedLayer(_selector(each["selector"]), each["keys"], each["data"]) for each in json.loads(content)["layers"]
    ]


def _selector(fields: Mapping[str, Any]) -> Selector:
    return Selector(tuple(fields["peers"]), fields["role"], tuple(fields["sites"]))


def blob_of(target: Mapping[str, Any] | None) -> Blob | None:
    """Return the hash and size of the settings file in a rollout's target. An empty target means no settings."""
    return Blob(target["sha256"], target["size"]) if target else None
