"""Writes the fake k3s log to standard error, in the text format of logrus."""

from __future__ import annotations

import json
import sys
import time


class Fatal(Exception):
    """A fatal error of k3s; the message is its last log line."""


class Shutdown(Fatal):
    """An exception that shuts down a running fake k3s. Its message is logged at the level error, not fatal."""


def log(level: str, message: str) -> None:
    """Write one line as k3s does: time, level and message."""
    stamp = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    sys.stderr.write(f'time="{stamp}" level={level} msg={json.dumps(message, ensure_ascii=False)}\n')
    sys.stderr.flush()
