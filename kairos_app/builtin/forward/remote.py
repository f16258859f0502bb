"""Reads the far end of a forward: a port of a machine, or of a Kubernetes Service."""

from __future__ import annotations

import re
from dataclasses import dataclass

from kairos_core import Address

_LABEL = r"[a-z0-9](?:[-a-z0-9]{0,61}[a-z0-9])?"  # RFC 1123
_SERVICE = re.compile(rf"(?:svc|services?)/({_LABEL})(?:\.({_LABEL}))?:({_LABEL})")


@dataclass(frozen=True, slots=True)
class ServicePort:
    """A port of a Service. `port` is its number or its name."""

    namespace: str
    name: str
    port: int | str

    @classmethod
    def parse(cls, text: str, namespace: str = "default") -> ServicePort:
        """Read `svc/NAME:PORT` or `svc/NAME.NAMESPACE:PORT`. Raises ValueError."""
        match = _SERVICE.fullmatch(text)
        if match is None or (match[3].isdecimal() and not 0 < int(match[3]) < 65536):
            raise ValueError(f"{text!r} is not a valid svc/NAME:PORT (example: svc/db:5432)")
        name = match[1]
        namespace = match[2] or namespace
        port = match[3]
        if not re.fullmatch(_LABEL, namespace):
            raise ValueError(f"{namespace!r} is not a valid namespace (example: shop)")
        return cls(namespace, name, int(port) if port.isdecimal() else port)

    def __str__(self) -> str:
        return f"svc/{self.name}.{self.namespace}:{self.port}"


def parse_remote(text: str, namespace: str = "default") -> Address | ServicePort:
    """Read `NODE:PORT`, or a Service's port as kubectl spells it. Raises ValueError."""
    if "/" in text:
        return ServicePort.parse(text, namespace)
    try:
        return Address.parse(text)
    except ValueError:
        raise ValueError(f"{text!r} is not a valid NODE:PORT (example: node-3:5432)") from None
