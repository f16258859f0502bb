"""Holds the progress of a k3s download for `status`. One thread writes it, and another reads it. No I/O."""

from __future__ import annotations

from dataclasses import dataclass

STEPS = 10
"""Number of progress messages per download. Each is logged and sent to all nodes, so keep it small."""

STRIDE = 16 << 20
"""Bytes between progress messages if the server sends no Content-Length."""


@dataclass
class Progress:
    """The progress of a k3s download, in bytes. `total` is 0 if unknown."""

    version: str
    done: int = 0
    total: int = 0

    def __str__(self) -> str:
        begun = f"downloading k3s {self.version}"
        if not self.total:
            done = self.done - self.done % STRIDE
            return f"{begun}: {done >> 20} MB" if done else begun
        done = self.total * (self.done * STEPS // self.total) // STEPS
        return f"{begun}: {done >> 20} of {self.total >> 20} MB"
