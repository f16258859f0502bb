"""Finds the keys with dots that the running agent ignores, as that of Kairos 0.8.0 does, and that would then count."""

from __future__ import annotations

import re

from kairos_app.api.client import ApiClient
from kairos_app.cli.upgrade_checks.upgraded_node import some_of
from kairos_app.install.agent_config import keys_with_dots
from kairos_core.errors import ControlError
from kairos_core.registry.configuration import Documents


def ignored_lines_refusal(documents: Documents, api: str) -> str:
    """Return why these files must be corrected before the upgrade, or "". Raises ConfigError."""
    keys = keys_with_dots(documents)
    try:
        findings = ApiClient(api).status()["findings"] if keys else []
    except ControlError:  # no agent runs, so nothing relies on how it reads the files
        return ""
    warnings = " ".join(each["message"] for each in findings if each["code"] == "configuration-warning")
    named = re.findall(r"(\S+) has no effect here", warnings)  # the name of a registry is left out of such a key
    ignored = [name for name in named if any(f"{key}.".startswith(f"{name}.") for key in keys)]
    if not ignored:
        return ""
    return (
        f"the new version obeys these settings, which have had no effect so far: {some_of(ignored)}. Remove their "
        "lines from the machines' file, or write them in the form that kairos status shows. Then upgrade again"
    )
