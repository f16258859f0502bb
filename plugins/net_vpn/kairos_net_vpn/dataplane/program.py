"""Hashes the data plane's source code, so that an agent can detect that the package was upgraded."""

from __future__ import annotations

import hashlib
import inspect
import os
import sys

from kairos_core.net.prefixes import Prefixes
from kairos_core.net.rate_limit import RateLimiter

_PACKAGE = os.path.dirname(os.path.dirname(__file__))  # pathlib would cost the data plane 0.4 MB


def name_of_program(package: str | os.PathLike[str] = _PACKAGE) -> str:
    """Return a digest of all sources of `kairos_net_vpn` and of the interpreter's version. Takes 5 ms."""
    digest = hashlib.blake2s(sys.version.encode(), digest_size=16)
    for core_class in (Prefixes, RateLimiter):  # these run in the data plane too
        digest.update(_read(inspect.getfile(core_class)))
    files = (os.path.join(directory, name) for directory, _, names in os.walk(package) for name in names)
    for source in sorted(file for file in files if file.endswith(".py")):
        digest.update(f"\0{os.path.relpath(source, package)}\0".encode() + _read(source))
    return digest.hexdigest()


def _read(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.read()
