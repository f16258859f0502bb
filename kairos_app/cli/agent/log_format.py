"""The agent's log format. It escapes control characters, so that a peer's name cannot forge a log line."""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Callable
from types import TracebackType
from typing import TYPE_CHECKING

from kairos_app.cli.output import printable
from kairos_core.host.redaction import without_logins

if TYPE_CHECKING:
    pass


def set_up_logging(level: str) -> None:
    """Log to stderr, one line per message. Under systemd the time is omitted, because the journal adds it."""
    stamp = "" if os.environ.get("JOURNAL_STREAM") else "%(asctime)s "
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(OneLineFormatter(f"{stamp}%(levelname).1s %(message)s"))
    logging.basicConfig(handlers=[handler], level=level.upper(), force=True)
    for noisy in ("zeroconf", "uvicorn", "asyncio", "pyroute2"):
        logging.getLogger(noisy).setLevel(logging.WARNING)


class OneLineFormatter(logging.Formatter):
    """Writes each message on one line, with control characters made visible; lines of a traceback are indented.

    So a peer's name cannot forge a log line. The login of a URL is hidden.
    """

    insert_names: Callable[[str], str] = str
    """Replaces the short peer ids in a message with machine names; see `show_names_in_logs`."""

    def formatMessage(self, record: logging.LogRecord) -> str:
        """Format the message with its prefix."""
        record.message = printable(without_logins(self.insert_names(record.message)))
        return super().formatMessage(record)

    def formatException(
        self, ei: tuple[type[BaseException], BaseException, TracebackType | None] | tuple[None, None, None]
    ) -> str:
        """Format a traceback. It is escaped too, because an error may quote text from a peer."""
        return "\n".join(f"  {printable(without_logins(line))}" for line in super().formatException(ei).splitlines())


def show_names_in_logs(insert_names: Callable[[str], str]) -> None:
    """Make this process log machine names instead of short peer ids. `insert_names` is `PeerNames.insert`."""
    for handler in logging.getLogger().handlers:
        if isinstance(handler.formatter, OneLineFormatter):
            handler.formatter.insert_names = insert_names
