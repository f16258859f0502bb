"""Writes the fake k3s log to standard error or to the file of `--log`, in the text format of logrus.

Source: k3s-io/k3s, pkg/cli/cmds/log_linux.go.
"""

from __future__ import annotations

import json
import os
import sys
import time
from pathlib import Path

# In virtual time all processes share the modules, but each has its own environment.
_FILE = "KAIROS_FAKE_LOG"
_ONLY_FILE = "KAIROS_FAKE_LOG_ONLY"


class Fatal(Exception):
    """A fatal error of k3s; the message is its last log line."""


class Shutdown(Fatal):
    """An exception that shuts down a running fake k3s. Its message is logged at the level error, not fatal."""


def log(level: str, message: str) -> None:
    """Write one line as k3s does: time, level and message."""
    stamp = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    _write(f'time="{stamp}" level={level} msg={json.dumps(message, ensure_ascii=False)}\n')


def log_to_file(file: str, *, also_to_stderr: bool) -> None:
    """Append all later lines of this process to a file, including the last one of a fatal error."""
    os.environ[_FILE] = file
    if not also_to_stderr:
        os.environ[_ONLY_FILE] = "1"


def _write(line: str) -> None:
    if file := os.environ.get(_FILE):
        try:
            Path(file).parent.mkdir(parents=True, exist_ok=True)
            with open(os.open(file, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), "w") as stream:
                stream.write(line)
        except OSError:  # k3s reports no such error
            return
    if _ONLY_FILE not in os.environ:
        sys.stderr.write(line)
        sys.stderr.flush()
