"""The optional ability of an engine to report when its certificates expire, and to renew them."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Certificate:
    """The validity of a certificate, in Unix time. `name` is its file. A certificate authority is never renewed."""

    name: str
    not_before: float
    not_after: float
    is_authority: bool = False


class Certificates(ABC):
    """The certificates of Kubernetes on this machine. Methods raise EngineError."""

    @abstractmethod
    async def read(self) -> Sequence[Certificate]:
        """Return the certificate authorities, and the certificates that `renew` replaces."""

    @abstractmethod
    async def renew(self) -> None:
        """Renew at least the certificates that expire within 80 days, and restart their services. Idempotent.

        Returns when Kubernetes is starting. A master's status then has a kubeconfig with the new certificate.
        """
