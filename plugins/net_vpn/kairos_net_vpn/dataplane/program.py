"""Hashes the data plane's source code, so that an agent can detect that the package was upgraded."""

from __future__ import annotations

import hashlib
import inspect
import sys
from pathlib import Path

from kairos_core import Prefixes, RateLimiter


def name_of_program(package: Path = Path(__file__).parent.parent) -> str:
    """Return a digest of all sources of `kairos_net_vpn` and of the interpreter's version. Takes 5 ms."""
    digest = hashlib.blake2s(sys.version.encode(), digest_size=16)
    for core_class in (Prefixes, RateLimiter):  # these run in the data plane too
        digest.update(Path(inspect.getfile(core_class)).read_bytes())
    for source in sorted(package.rglob("*.py")):
        digest.update(f"\0{source.relative_to(package)}\0".encode() + source.read_bytes())
    return digest.hexdigest()
