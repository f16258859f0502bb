"""Reads credentials from kubeconfig files, and rewrites the admin kubeconfig for use on other machines."""

from __future__ import annotations

import base64
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import yaml

from kairos_core.model import Address
from kairos_core.yaml.verbatim import as_go_reads, dump_yaml, load_verbatim

_CACHED = 8
"""Kubeconfigs whose results are cached. A master reads up to four at each poll, and YAML is slow."""


@dataclass(frozen=True, slots=True)
class Credentials:
    """The address of an API server, and the credentials to connect to it.

    `client` is the client certificate with its key (PEM), or "" for anonymous requests. The repr hides it.
    """

    host: str
    port: int
    authority: str
    client: str = field(repr=False)

    @property
    def address(self) -> Address:
        """The address of the API server."""
        return Address(self.host, self.port)


def parse_kubeconfig(text: str) -> Credentials:
    """Return the credentials of a kubeconfig's first cluster and user. Raises ValueError.

    The certificates must be embedded in the kubeconfig, not in separate files.
    """
    return _credentials(text, lambda section, key: _decoded(section[f"{key}-data"]))


def read_kubeconfig(file: Path) -> Credentials:
    """Return the credentials of a kubeconfig that may name files for its certificates, as a kubelet's does.

    Raises OSError or ValueError.
    """

    def read(section: Mapping[str, str], key: str) -> str:
        data = section.get(f"{key}-data")
        return _decoded(data) if data else (file.parent / section[key]).read_text()

    return _credentials(file.read_text(), read)


def _credentials(text: str, read: Callable[[Mapping[str, str], str], str]) -> Credentials:
    document = _shared_document(text)
    try:
        cluster = document["clusters"][0]["cluster"]
        user = document["users"][0]["user"]
        address = urlsplit(cluster["server"])
        client = read(user, "client-certificate") + read(user, "client-key")
        return Credentials(address.hostname or "", address.port or 443, read(cluster, "certificate-authority"), client)
    except (KeyError, IndexError, TypeError, AttributeError) as error:
        raise ValueError(f"it has no {error}") from None


def with_server(text: str, host: str) -> str:
    """Replace the host in a kubeconfig's server addresses, and keep the ports. Raises ValueError."""
    return _with_server(text, host)


@lru_cache(maxsize=_CACHED)
def _with_server(text: str, host: str) -> str:
    document = _document(text)
    for entry in document.get("clusters", ()):
        cluster = entry["cluster"]
        port = urlsplit(cluster["server"]).port or 443
        cluster["server"] = f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"
    return dump_yaml(document)


@lru_cache(maxsize=_CACHED)
def _shared_document(text: str) -> Mapping[str, Any]:
    return _document(text)


def _document(text: str) -> dict[str, Any]:
    try:
        document = as_go_reads(load_verbatim(text))
    except yaml.YAMLError:
        raise ValueError("it is not YAML") from None
    if not isinstance(document, dict):
        raise ValueError("it is empty")
    return document


def _decoded(text: str) -> str:
    return base64.b64decode(text).decode()
