"""The operator's setup of the network, as a file of each backup. Only a rebuild reads it.

kairos-setup.json   {"cluster", "masters", "signed": `JobHost.export_orders`, "values": the ledger's bucket}
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from kairos_core import JobHost
from kairos_sdk.errors import OperationError

SETUP_FILE = "kairos-setup.json"

MAX_VALUES = 8 << 20
"""Bytes of the unsigned values in a backup. Any member can write them."""

MAX_SIZE = 128 << 20
"""Bytes of the file that a rebuild reads into memory."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkSetup:
    """The content of the file. `omitted` counts the values that were too large, or were not JSON."""

    cluster: str
    masters: int
    signed: Mapping[str, Any] = field(repr=False)
    values: Mapping[str, Any] = field(repr=False)
    omitted: int = 0

    @classmethod
    def of(cls, host: JobHost) -> NetworkSetup:
        """Return the present setup."""
        masters = len(host.cluster.masters) if host.cluster else 1
        return cls(cluster=host.me.cluster, masters=masters, signed=host.export_orders(), values=host.values(""))

    def encode(self) -> bytes:
        """Return the file. Small values come first, so that one member's large ones cannot displace them."""
        sizes = {}
        for key, value in self.values.items():
            with suppress(TypeError, ValueError):
                sizes[key] = len(json.dumps([key, value], allow_nan=False))
        values = {}
        room = MAX_VALUES
        for key in sorted(sizes, key=sizes.__getitem__):
            room -= sizes[key]
            if room >= 0:
                values[key] = self.values[key]
        content = {"cluster": self.cluster, "masters": self.masters, "signed": self.signed, "values": values}
        return json.dumps({**content, "omitted": len(self.values) - len(values)}).encode()

    @classmethod
    def decode(cls, data: bytes) -> NetworkSetup:
        """Parse the file. This verifies no order. Raises OperationError."""
        with suppress(ValueError, RecursionError):
            match json.loads(data):
                case {
                    "cluster": str(cluster),
                    "masters": int(masters),
                    "signed": dict(signed),
                    "values": dict(values),
                    "omitted": int(omitted),
                }:
                    return cls(cluster=cluster, masters=masters, signed=signed, values=values, omitted=omitted)
        raise OperationError(f"{SETUP_FILE} in the backup is damaged. Use another backup")
