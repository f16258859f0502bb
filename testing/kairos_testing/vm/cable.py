"""Delay, jitter and packet loss on a virtual machine's network link."""

from __future__ import annotations

from dataclasses import dataclass

from kairos_testing.lab import LabError


@dataclass(frozen=True, slots=True)
class Cable:
    """The delay, jitter and loss that apply at random to each frame that a virtual machine sends.

    The delay is `delay_ms` plus or minus up to `jitter_ms`, so jitter reorders frames. `loss` is a percentage. Raises
    LabError for invalid values.
    """

    delay_ms: int = 0
    jitter_ms: int = 0
    loss: int = 0

    def __post_init__(self) -> None:
        if not 0 <= self.jitter_ms <= self.delay_ms:
            raise LabError(
                f"a delay of {self.delay_ms} ms with a jitter of {self.jitter_ms} ms is not valid. "
                "Set jitter_ms between 0 and delay_ms"
            )
        if not 0 <= self.loss <= 100:
            raise LabError(f"a loss of {self.loss} % is not valid. Set loss between 0 and 100")

    def words(self) -> str:
        """Return the kernel parameters that pass the delay, jitter and loss to the machine's `lab-link` script."""
        return f"lab.delay={self.delay_ms}ms lab.jitter={self.jitter_ms}ms lab.loss={self.loss}%"
