"""Runs operations on a datastore's files outside the event loop, and reports their failures."""

from __future__ import annotations

import errno
from collections.abc import Iterator
from contextlib import contextmanager

from kairos_core.errors import EngineError
from kairos_sdk.host.blocking import finish_in_thread

__all__ = ["datastore_errors", "finish_in_thread"]


@contextmanager
def datastore_errors(action: str) -> Iterator[None]:
    """Turn OSError and ValueError (damaged data) into an EngineError whose message says "cannot <action>"."""
    try:
        yield
    except OSError as error:
        is_full = error.errno in (errno.ENOSPC, errno.EDQUOT)
        place = f"{error.filename}: " if error.filename else ""
        reason = "the disk is full. Free some space, and try again" if is_full else f"{place}{error.strerror or error}"
        raise EngineError(f"cannot {action}: {reason}.") from None
    except ValueError as error:
        raise EngineError(f"cannot {action}: {error}.") from None
