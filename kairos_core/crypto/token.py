"""The network token: base64 of a YAML document in EdgeVPN's format, with the additional key `kairos`.

    kairos: {version, quorum, nodes, operator, operator_check, secrets, approve, check}   (ours; EdgeVPN ignores it)
    otp: {dht: {interval, key, length}, crypto: {interval, key, length}}
    room, rendezvous, mdns: str        max_message_size: bytes

`check` detects a truncated token: one that is cut inside a key is still valid YAML, but belongs to another network. The
key `kairos` comes first, so that truncation cannot remove it.

The token grants membership until its secret is rotated. No error or repr in this module shows any part of it.
"""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from typing import Any, NoReturn

import yaml

from kairos_core.errors import ConfigError
from kairos_core.model import PeerId
from kairos_core.yaml.parsers import load_yaml_strings

MAX_TOKEN = 16 * 1024
"""Maximum characters in a token; real ones have about 700. Prevents parsing a pasted file as YAML."""

KEY_ALPHABET = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ1234567890"
KEY_LENGTH = 43
"""Characters in each generated secret: 43 x log2(62) = 256 bits."""

MIN_SECRET = 16
"""Minimum characters in a secret: 128 bits (RFC 4226, R6). EdgeVPN never generated fewer than 32."""

MAX_SECRET = 256
_EDGEVPN_KEYS = ("otp", "room", "rendezvous", "mdns", "max_message_size")
_SHORTEST = 100
"""Characters of the shortest text that can be a token; real tokens have hundreds."""

_COPY_AGAIN = "Copy the whole token again, from another machine. Only for a new network, run: kairos generate-token"

_NO_BASE64 = re.compile(r"\.+|[^A-Za-z0-9+/=]")
_END_WITHIN = re.compile(r"={1,2}(?!=|\Z)|={3}")
_AROUND = "<>,;'\"`“”„«»‘’"
_YAML_OF_TOKEN = re.compile(r"^otp:\s*$", re.MULTILINE)
_INVISIBLE = dict.fromkeys(map(ord, "\u00ad\u200b\u200c\u200d\u200e\u200f\u2060\ufeff"))

VERSION_WITH_SECRETS = 2
"""The version of a token with `secrets` or `approve`."""

_SECRETS = re.compile(r"[0-9a-f]{64}( [0-9a-f]{64})*")

MAX_INTERVAL = (1 << 63) - 1
"""The interval in seconds that EdgeVPN writes for a token that never rotates."""


@dataclass(frozen=True, slots=True)
class Otp:
    """One rotating secret of the network token. `interval` is the number of seconds between rotations."""

    interval: int
    key: str = field(repr=False)
    length: int = KEY_LENGTH


@dataclass(frozen=True, slots=True)
class OtpPair:
    """A token's two rotating secrets: one for peer discovery (rendezvous), and one for encryption."""

    dht: Otp
    crypto: Otp


@dataclass(frozen=True, slots=True)
class Terms:
    """The `kairos` section of a token. `quorum` is the number of votes needed to elect a cluster's first master.

    `nodes` is the expected number of nodes; the checksum omits it. `operator` is the public key that signs orders; it
    has a separate checksum. `secrets` are the secret versions that were current when the token was renewed. With
    `approve`, the token only allows a machine to request enrollment.
    """

    version: int = 1
    quorum: int | None = None
    nodes: int | None = None
    operator: PeerId | None = None
    secrets: tuple[bytes, ...] = field(default=(), repr=False)
    approve: bool = False
    subnet: str = ""
    """The VPN's address pool, for a bridge that has only the token. Nodes and the checksum ignore it."""
    rebuilds: str = ""
    """Names the cluster that this network was made to rebuild, for `kairos restore`. They ignore it too."""
    awaits_restore: bool = False
    """Keeps that network from starting an empty cluster, which would connect to the old cluster's external database."""

    @property
    def expected(self) -> int | None:
        """The number of nodes that the election waits for.

        This is the token's `nodes` field. If that field is missing or contradicts the quorum, it is 2*quorum-1.
        """
        if self.quorum is None or (self.nodes is not None and self.nodes // 2 + 1 == self.quorum):
            return self.nodes
        return 2 * self.quorum - 1


@dataclass(frozen=True, slots=True)
class Token:
    """The secret that makes a machine a member of the network."""

    otp: OtpPair
    room: str = field(default="", repr=False)
    rendezvous: str = field(default="", repr=False)
    mdns: str = field(default="", repr=False)
    max_message_size: int = 20 << 20
    kairos: Terms | None = None


def compact(text: str) -> str:
    """Return a token without the white space, quotes and invisible characters that copying adds."""
    return "".join(text.translate(_INVISIBLE).split()).strip(_AROUND)


def parse_token(text: str) -> Token:
    """Parse a token. Raises ConfigError, which describes the problem without showing the token."""
    document = _decode(text)
    token = _token(_Part(document))
    if not _is_complete(token, document):
        raise ConfigError(
            f"the network token is incomplete: its end is missing, or a character was changed. {_COPY_AGAIN}"
        )
    return token


class _Part:
    """One YAML mapping of the token, with its path. Invalid values raise ConfigError, which never shows the value."""

    def __init__(self, values: dict[str, Any], path: str = "") -> None:
        self._values = values
        self._path = path

    def has(self, name: str) -> bool:
        return name in self._values

    def part(self, name: str) -> _Part:
        found = self._value(name)
        if not isinstance(found, dict):
            self._refuse(name, "input should be keys and values")
        return _Part(found, f"{self._path}{name}.")

    def text(self, name: str, least: int = 0, most: int = MAX_TOKEN) -> str:
        found = self._value(name)
        if not isinstance(found, str):
            self._refuse(name, "input should be a valid string")
        if len(found) < least:
            self._refuse(name, f"string should have at least {least} characters")
        if len(found) > most:
            self._refuse(name, f"string should have at most {most} characters")
        return found

    def number(self, name: str, most: int) -> int:
        """Return a positive integer."""
        found = self._value(name)
        if not (isinstance(found, str) and found.isascii() and found.isdecimal() and len(found) < 100):
            self._refuse(name, "input should be a valid integer")
        if int(found) < 1:
            self._refuse(name, "input should be greater than 0")
        if int(found) > most:
            self._refuse(name, f"input should be less than or equal to {most}")
        return int(found)

    def public_key(self, name: str) -> PeerId:
        """Return a public key after verifying its checksum."""
        text = self.text(name)
        if self.text(f"{name}_check") != _digest(text):
            self._refuse(name, "a character was changed")
        try:
            return PeerId.parse(text)
        except ValueError:
            self._refuse(name, "input should be a public key")

    def secrets(self, name: str) -> tuple[bytes, ...]:
        """Parse a token field that holds secrets as hexadecimal strings separated by spaces."""
        if not _SECRETS.fullmatch(self.text(name)):
            self._refuse(name, "a character was changed")
        return tuple(map(bytes.fromhex, self.text(name).split()))

    def _value(self, name: str) -> Any:
        if name not in self._values:
            self._refuse(name, "field required")
        return self._values[name]

    def _refuse(self, name: str, reason: str) -> NoReturn:
        raise ConfigError(f"the network token is damaged: {self._path}{name}: {reason}. {_COPY_AGAIN}")


def _token(part: _Part) -> Token:
    otp = part.part("otp")
    return Token(
        otp=OtpPair(_otp(otp.part("dht")), _otp(otp.part("crypto"))),
        max_message_size=part.number("max_message_size", MAX_INTERVAL) if part.has("max_message_size") else 20 << 20,
        kairos=_terms(part.part("kairos")) if part.has("kairos") else None,
        **{name: part.text(name) for name in ("room", "rendezvous", "mdns") if part.has(name)},
    )


def _otp(part: _Part) -> Otp:
    length = part.number("length", 44) if part.has("length") else KEY_LENGTH
    return Otp(part.number("interval", MAX_INTERVAL), part.text("key", MIN_SECRET, MAX_SECRET), length)


def _terms(part: _Part) -> Terms:
    version = part.number("version", VERSION_WITH_SECRETS) if part.has("version") else 1
    has_operator = version == VERSION_WITH_SECRETS or any(
        map(part.has, ("operator", "operator_check", "secrets", "approve"))
    )
    return Terms(
        version=version,
        quorum=part.number("quorum", 1000) if part.has("quorum") else None,
        nodes=part.number("nodes", 1999) if part.has("nodes") else None,
        operator=part.public_key("operator") if has_operator else None,
        secrets=part.secrets("secrets") if part.has("secrets") else (),
        approve=part.has("approve"),
        subnet=part.text("subnet", most=18) if part.has("subnet") else "",
        rebuilds=part.text("rebuilds", most=64) if part.has("rebuilds") else "",
        awaits_restore=part.has("awaits_restore"),
    )


def _is_complete(token: Token, document: dict[str, Any]) -> bool:
    if token.kairos is None:
        # EdgeVPN writes max_message_size last. An unknown first key is a remnant of the `kairos` section.
        return next(iter(document)) in _EDGEVPN_KEYS and "max_message_size" in document
    return bool(document["kairos"].get("check") == _checksum(token))


def _checksum(token: Token) -> str:
    parts = [token.kairos.quorum if token.kairos else None, token.room, token.rendezvous, token.mdns]
    for otp in (token.otp.dht, token.otp.crypto):
        parts += [otp.interval, otp.key, otp.length]
    if token.kairos and token.kairos.version == VERSION_WITH_SECRETS:
        parts += [token.kairos.approve, *(secret.hex() for secret in token.kairos.secrets)]
    return _digest("\n".join(map(str, [*parts, token.max_message_size])))


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:8]


def _decode(text: str) -> dict[str, Any]:
    token = compact(text)
    if not token:
        raise ConfigError(f"the network token is empty. {_COPY_AGAIN}")
    if len(token) > MAX_TOKEN:
        raise ConfigError(f"the network token has {len(token)} characters, more than {MAX_TOKEN}. {_COPY_AGAIN}")
    invalid = _NO_BASE64.search(token) or _END_WITHIN.search(token)
    if invalid is not None:
        raise ConfigError(f"the network token {_cause(token, invalid)}. {_COPY_AGAIN}")
    try:
        raw = base64.b64decode(token, validate=True)
    except ValueError:
        raise ConfigError(
            f"the network token is incomplete: it has {len(token)} characters, and some are missing"
            f"{_placeholder(token)}. {_COPY_AGAIN}"
        ) from None
    try:
        # Read all scalars as strings, as Go does: a room named `yes` or `0123` stays a string.
        document = load_yaml_strings(raw)
    except yaml.YAMLError, ValueError, RecursionError:
        if raw.startswith((b"kairos:", b"otp:")):
            raise ConfigError(
                f"the network token is incomplete: it starts correctly, but a part is missing or changed. {_COPY_AGAIN}"
            ) from None
        raise ConfigError(
            f"the network token is invalid: its base64-decoded content is not YAML. {_COPY_AGAIN}"
        ) from None
    if not isinstance(document, dict):
        raise ConfigError(f"the network token is invalid: its decoded content holds no settings. {_COPY_AGAIN}")
    if next(iter(document), "") in ("kairos", "otp") and "max_message_size" not in document:
        raise ConfigError(f"the network token is incomplete: its end is missing. {_COPY_AGAIN}")
    return document


def _cause(token: str, invalid: re.Match[str]) -> str:
    """Explain how copying damaged a token, based on its first invalid character."""
    where = f"at character {invalid.start() + 1} of {len(token)}"
    if invalid[0] in ("…", "...", ".."):
        return f"was shortened {where}: an ellipsis replaces part of it"
    if invalid[0].startswith("=") and len(token) > invalid.end():
        return f"ends {where}, and more text follows: perhaps two tokens were pasted together"
    return f"is not base64: {invalid[0][0]!a} is {where}{_placeholder(token)}"


def _placeholder(token: str) -> str:
    return " (is it still the placeholder of an example?)" if len(token) < _SHORTEST else ""


def token_in(text: str) -> str | None:
    """Return the token if the file contains only a token, otherwise None.

    Such files come from `edgevpn -g`, which prints the YAML of a token, and from `kairos generate-token`. The token is
    not checked.
    """
    if _YAML_OF_TOKEN.search(text):
        return base64.b64encode(text.encode()).decode()
    word = compact(text)
    return word if word and _NO_BASE64.search(word) is None else None


def format_token(token: Token) -> str:
    """Encode a token as one line of base64. The YAML key `kairos` comes first, then the others in EdgeVPN's order."""
    document = asdict(token)
    ours = document.pop("kairos")
    if ours:
        ours["secrets"] = " ".join(secret.hex() for secret in ours["secrets"])
        written = {name: value for name, value in ours.items() if value}
        if token.kairos and (operator := token.kairos.operator):
            written |= {"operator": str(operator), "operator_check": _digest(str(operator))}
        document = {"kairos": {**written, "check": _checksum(token)}, **document}
    return base64.b64encode(yaml.safe_dump(document, sort_keys=False).encode()).decode()


def new_token(
    pick: Callable[[str], str],
    interval: int = 3600,
    quorum: int | None = None,
    nodes: int | None = None,
    operator: PeerId | None = None,
) -> Token:
    """Create a token whose keys rotate every `interval` seconds.

    `pick` returns one character of the given alphabet and must be cryptographically random (`secrets.choice`). `quorum`
    is the number of votes that elect a cluster's first master: with at most 2 x quorum - 1 voters, two clusters are
    impossible. The election stops waiting for more nodes when `nodes` are present.
    """

    def key() -> str:
        return "".join(pick(KEY_ALPHABET) for _ in range(KEY_LENGTH))

    return Token(
        otp=OtpPair(dht=Otp(interval=interval, key=key()), crypto=Otp(interval=interval, key=key())),
        room=key(),
        rendezvous=key(),
        mdns=key(),
        kairos=Terms(quorum=quorum, nodes=nodes, operator=operator),
    )
