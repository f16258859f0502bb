"""The exception of this plugin."""

from collections.abc import Iterator
from contextlib import contextmanager

from kairos_core import ControlError


class FleetError(ControlError):
    """A file or a backup cannot be created, stored, fetched or opened."""


@contextmanager
def disk_errors(action: str) -> Iterator[None]:
    """Turn an OSError into a FleetError that says "cannot ACTION"."""
    try:
        yield
    except OSError as error:
        raise FleetError(f"cannot {action}: {error.strerror or error}") from None
