"""Reads the validity of an engine's certificates, and renews those that a service replaces when it starts.

The two dates are read without an X.509 library, which would stay in the memory of every agent.
Source: RFC 5280, sections 4.1 and 4.1.2.5.
"""

from __future__ import annotations

import asyncio
import base64
import re
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime

from kairos_core.errors import EngineError
from kairos_core.interfaces.certificates import Certificate, Certificates
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import Supervisor

__all__ = ["RenewedAtStart", "read_certificates"]

_PEM = re.compile(r"-----BEGIN CERTIFICATE-----([^-]+)-----END")
_IN_KUBECONFIG = re.compile(r"client-certificate-data: *(\S+)")

# DER tags in a certificate (RFC 5280, section 4.1).
_VERSION = 0xA0
_UTC_TIME = 0x17


def read_certificates(disk: Disk, names: Iterable[str]) -> list[Certificate]:
    """Return the first certificate of each PEM file or kubeconfig that exists. Blocks, and raises EngineError.

    A file whose name ends in `ca.crt` is a certificate authority.
    """
    found = []
    for name in names:
        text = disk.read(name) or ""
        try:
            if embedded := _IN_KUBECONFIG.search(text):
                text = base64.b64decode(embedded[1]).decode()
            if pem := _PEM.search(text):
                start, end = _validity(base64.b64decode(pem[1]))
                found.append(
                    Certificate(name=name, not_before=start, not_after=end, is_authority=name.endswith("ca.crt"))
                )
        except ValueError, IndexError:
            raise EngineError(f"the certificate in {name} is damaged. Restore the file") from None
    return found


class RenewedAtStart(Certificates):
    """Certificates that a service renews when it starts. `names` are files below its data directory.

    `changing` is the lock that the engine holds while it changes the service.
    """

    def __init__(self, disk: Disk, supervisor: Supervisor, changing: asyncio.Lock, names: Sequence[str]) -> None:
        self._disk = disk
        self._supervisor = supervisor
        self._changing = changing
        self._names = names

    async def read(self) -> Sequence[Certificate]:
        directory = (await asyncio.to_thread(self._disk.state)).data_directory
        names = [f"{directory}/{name}" for name in self._names] if directory else []
        return await asyncio.to_thread(read_certificates, self._disk, names)

    async def renew(self) -> None:
        async with self._changing:
            service = (await asyncio.to_thread(self._disk.state)).service
            if not service or await self._supervisor.is_stopped(service):
                raise EngineError("Kubernetes is stopped on this machine. To start it: kairos engine start")
            await self._supervisor.restart(service)


def _validity(der: bytes) -> tuple[float, float]:
    [(_, certificate), *_] = _elements(der)
    [(_, signed), *_] = _elements(certificate)
    fields = [content for tag, content in _elements(signed) if tag != _VERSION]  # serial, algorithm, issuer, validity
    start, end = (_time(tag, content.decode()) for tag, content in _elements(fields[3]))
    return start, end


def _elements(der: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the tag and the content of each DER element."""
    while der:
        start = 2
        length = der[1]
        if length & 0x80:
            start += length & 0x7F
            length = int.from_bytes(der[2:start])
        yield der[0], der[start : start + length]
        der = der[start + length :]


def _time(tag: int, text: str) -> float:
    century = ""
    if tag == _UTC_TIME:  # its year has two digits (RFC 5280, section 4.1.2.5.1)
        century = "19" if text >= "50" else "20"
    return datetime.strptime(century + text, "%Y%m%d%H%M%SZ").replace(tzinfo=UTC).timestamp()
