"""The plugin's part of `kairos doctor`."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

from kairos_app.api.client import ApiClient
from kairos_core import ControlError, Finding, Severity
from kairos_core.interfaces.extension import Extension


class FailoverExtension(Extension):
    """Says what the loss of a machine would stop. A master works that out only on request."""

    def check_cluster(self, api: str | None, machine: str) -> Sequence[Finding]:
        try:
            rows = json.loads(ApiClient(api).text("loss-risks", query={"machine": machine}))
        except ControlError, ValueError:  # the agent lacks the plugin, or has a problem that the doctor reports
            return ()
        return list(map(_finding_of, rows))


def _finding_of(row: Mapping[str, Any]) -> Finding:
    """Reverse `risks.document_of`."""
    return Finding(
        row["check"],
        Severity(row["verdict"]),
        row["message"],
        row["remedy"],
        code=row["code"],
        subject=row["subject"],
        commands=tuple(row["commands"]),
    )
