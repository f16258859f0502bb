"""Gives version numbers to the join tokens that masters share, so that nodes can identify the newest. No I/O.

An administrator may rotate the join token on any master (`k3s token rotate`). The other masters keep the old token on
disk until they restart, and clocks cannot order the two. So a master whose own token changes gives it a number above
all that it sees.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from kairos_core.model import PeerId
from kairos_core.settings import SecretStr

# Nine digits. Only a new generation can override a malicious master's number, as with its token.
_NUMBERED = re.compile(r"([1-9]\d{0,8})\n(.*)", re.DOTALL)


@dataclass(frozen=True, slots=True)
class JoinToken:
    """A join token and the number of its rotation: 0 for the first token of the cluster."""

    text: SecretStr
    rotation: int = 0

    def encode(self) -> str:
        """Return the token as text to encrypt. After a rotation, a first line holds the rotation number."""
        text = self.text.get_secret_value()
        return f"{self.rotation}\n{text}" if self.rotation else text

    @classmethod
    def decode(cls, sealed: str) -> JoinToken:
        """Parse a join token and its rotation number from the text that `encode` returns."""
        match = _NUMBERED.fullmatch(sealed)
        return cls(SecretStr(match[2]), int(match[1])) if match else cls(SecretStr(sealed))


def own_token(text: SecretStr, before: JoinToken | None, others: Iterable[JoinToken]) -> JoinToken:
    """Give this master's join token a rotation number, based on its previous token and other masters' tokens.

    A master that has never shared a token does not start a new number, because its disk may be outdated.
    """
    others = tuple(others)
    same = max((other.rotation for other in others if other.text == text), default=-1)
    if before is None or before.text == text:
        return JoinToken(text, max(same, before.rotation if before else 0))
    if same >= before.rotation:
        return JoinToken(text, same)
    return JoinToken(text, max(before.rotation, *(other.rotation for other in others), 0) + 1)


def newest(tokens: Mapping[PeerId, JoinToken], me: PeerId, init: PeerId) -> JoinToken | None:
    """Return the most recently rotated join token. In a tie, prefer the first master's, then another master's."""
    if not tokens:
        return None
    return tokens[min(tokens, key=lambda peer: (-tokens[peer].rotation, peer == me, peer != init, peer))]
