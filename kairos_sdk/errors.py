"""The exceptions of the libraries for files and peers."""

from collections.abc import Iterator
from contextlib import contextmanager

from kairos_core.errors import ControlError, TransportError, UnknownServiceError

__all__ = ["OperationError"]


class OperationError(ControlError):
    """A file cannot be created, stored, fetched or opened, or a peer refuses a request."""


class OutageError(OperationError):
    """A transfer cannot reach its other end. What has arrived is kept, and a later attempt continues from there."""


def is_outage(error: BaseException) -> bool:
    """Return True if an error comes from a lost connection, so that the same request may succeed later."""
    return isinstance(error, OutageError | TransportError) and not isinstance(error, UnknownServiceError)


@contextmanager
def disk_errors(action: str) -> Iterator[None]:
    """Turn an OSError into an OperationError that says "cannot ACTION"."""
    try:
        yield
    except OSError as error:
        raise OperationError(f"cannot {action}: {error.strerror or error}") from None
