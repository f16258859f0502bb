"""The destinations, as the operator key signs them. No I/O.

    notify/CLUSTER/to/NAME    the result of `Destination.to_value`
    notify/CLUSTER/muted      {machine, subject or code: the Unix time at which it is reported again}

Each destination has a key pair. Its URL is sealed for that pair, and the private key is sealed for each sender. So a
sender can pass the key on, and the receiver can check it against the signed public key.
"""

from __future__ import annotations

import hashlib
import re
import secrets
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Any

from kairos_core import Identity, JobHost, PeerId, ProtocolError
from kairos_core.crypto.seal import seal_for, unseal
from kairos_notify.naming import destinations_key, prefix_of

DESTINATION_NAME = re.compile(r"[a-z0-9][-a-z0-9]{0,31}")

MAX_DESTINATIONS = 8
"""Each destination costs every sender a ledger entry and a task."""

_URL_CONTEXT = b"kairos notify url 1"
_KEY_CONTEXT = b"kairos notify key 1"


class Format(StrEnum):
    """The kind of service behind a URL."""

    NTFY = "ntfy"
    JSON = "json"
    HEARTBEAT = "heartbeat"


@dataclass(frozen=True, slots=True, kw_only=True)
class Destination:
    """A place that gets messages. It contains nothing that reveals its URL."""

    name: str
    format: Format
    public_key: PeerId
    sealed_url: bytes = field(repr=False)
    sealed_keys: Mapping[PeerId, bytes] = field(default_factory=dict, repr=False)  # in the order of the senders
    test: str = ""  # a new value asks for a test message
    silence: int = 0  # seconds after which ntfy reports a silent cluster; 0: never
    operator: str = ""
    operator_key: bytes = field(default=b"", repr=False)  # the key, sealed for `operator`, who needs it in a rebuild

    @classmethod
    def create(cls, name: str, format: Format, url: str, key: bytes) -> Destination:
        """Seal a URL. The destination has no senders yet."""
        public_key = Identity(key).peer_id
        sealed = seal_for(public_key, url.encode(), _URL_CONTEXT, secrets.token_bytes(32))
        return cls(name=name, format=format, public_key=public_key, sealed_url=sealed, test=secrets.token_hex(4))

    @property
    def id(self) -> str:
        """A name for the URL, which is the same each time that one operator key adds it."""
        return self.public_key.public_key[:8].hex()

    def with_senders(self, senders: Iterable[PeerId], key: bytes) -> Destination:
        """Return this destination with its key sealed for these machines."""
        return replace(self, sealed_keys={peer: seal_key(peer, key) for peer in senders})

    def open_key(self, identity: Identity, sealed: bytes) -> bytes | None:
        """Decrypt the result of `seal_key`. Return None unless it is the key of this destination."""
        with suppress(ProtocolError):
            key = unseal(identity, sealed, _KEY_CONTEXT)
            if len(key) == 32 and Identity(key).peer_id == self.public_key:
                return key
        return None

    def url(self, key: bytes) -> str:
        """Decrypt the URL."""
        return unseal(Identity(key), self.sealed_url, _URL_CONTEXT).decode()

    def to_value(self) -> dict[str, Any]:
        """Return the value that the operator key signs."""
        return {
            "format": self.format.value,
            "key": str(self.public_key),
            "url": self.sealed_url.hex(),
            "senders": [[str(peer), sealed.hex()] for peer, sealed in self.sealed_keys.items()],
            "test": self.test,
            "silence": self.silence,
            "operator": self.operator,
            "operator_key": self.operator_key.hex(),
        }


def key_for(operator: Identity, cluster: str, url: str) -> bytes:
    """Derive the private key of a destination. Without the operator key, nobody can test a guessed URL against it."""
    return operator.secret("notify destination", hashlib.sha256(f"{cluster}\n{url}".encode()).digest())


def seal_key(peer: PeerId, key: bytes) -> bytes:
    """Encrypt the private key of a destination for a machine."""
    return seal_for(peer, key, _KEY_CONTEXT, secrets.token_bytes(32))


def parse_destinations(values: Mapping[str, Any]) -> list[Destination]:
    """Parse the signed values below `to/`. Those in the format of a later version are left out."""
    found = []
    for name, value in sorted(values.items()):
        with suppress(ValueError, LookupError, TypeError):
            destination = Destination(
                name=name,
                format=Format(value["format"]),
                public_key=PeerId.parse(value["key"]),
                sealed_url=bytes.fromhex(value["url"]),
                sealed_keys={PeerId.parse(peer): bytes.fromhex(sealed) for peer, sealed in value["senders"]},
                test=str(value["test"]),
                silence=int(value["silence"]),
                operator=str(value.get("operator", "")),
                operator_key=bytes.fromhex(value.get("operator_key", "")),
            )
            found.append(destination)
    return found


def destinations_of(host: JobHost) -> list[Destination]:
    """Return the destinations of a node's cluster."""
    return parse_destinations(host.signed_values(destinations_key(host)))


def muted_at(host: JobHost, unix_now: float) -> dict[str, int]:
    """Return what is muted in a node's cluster, and until when."""
    muted = host.signed_values(f"{prefix_of(host.me.cluster)}muted").get("", {})
    return {target: until for target, until in muted.items() if until > unix_now}
