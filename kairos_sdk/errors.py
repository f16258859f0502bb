"""The exceptions of the libraries for files and peers."""

from collections.abc import Iterator
from contextlib import contextmanager

from kairos_core.errors import ControlError, UnknownServiceError

__all__ = ["OperationError", "UnknownServiceError", "disk_errors"]


class OperationError(ControlError):
    """A file cannot be created, stored, fetched or opened, or a peer refuses a request."""


@contextmanager
def disk_errors(action: str) -> Iterator[None]:
    """Turn an OSError into an OperationError that says "cannot ACTION"."""
    try:
        yield
    except OSError as error:
        raise OperationError(f"cannot {action}: {error.strerror or error}") from None
