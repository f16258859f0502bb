"""Lets a running agent read its own log."""

from __future__ import annotations

import os
import re
from collections.abc import AsyncGenerator
from pathlib import Path

from kairos_core.errors import ControlError
from kairos_sdk.host.files import read_or_empty
from kairos_sdk.service.engine_service import output_lines
from kairos_sdk.service.supervisor import tail_command


def agent_log(lines: int, *, follow: bool = False) -> AsyncGenerator[str]:
    """Yield the last lines of this process's log, and new ones with `follow`. Remove secrets with `JobHost.redact`.

    The log is the file that is its standard error, or its systemd unit's journal. Raises KairosError.
    """
    if (output := Path(f"/proc/{os.getpid()}/fd/2")).is_file():
        return output_lines(tail_command(output, lines, follow=follow))
    unit = re.search(r"/([^/\n]+\.service)$", read_or_empty(Path("/proc/self/cgroup")), re.MULTILINE)
    if unit is None or "JOURNAL_STREAM" not in os.environ:
        raise ControlError("its agent logs to a terminal or a pipe, as in a container. Read the log there")
    options = ("--output=short-iso", "--no-hostname", "--quiet", "--all", "--follow" if follow else "--no-pager")
    return output_lines(("journalctl", f"--unit={unit[1]}", f"--lines={lines}", *options))
