"""Records why the provider did not use the last cloud-config, so that the agent can report it."""

from __future__ import annotations

from kairos_core import Finding, Severity
from kairos_core.host.files import write_whole
from kairos_core.model import Command, Remedy
from kairos_os_provider import paths
from kairos_sdk.host.files import read_or_empty

LOST_URL = "kairos-agent could not fetch config_url"
KEPT = "the agent keeps its previous settings"

_FILE = "rejected"


def record(reason: str) -> None:
    """Save the reason. An empty one means that the cloud-config is in use. Raises OSError."""
    if reason:
        write_whole(paths.STATE / _FILE, reason.encode())
    else:
        (paths.STATE / _FILE).unlink(missing_ok=True)


def examine() -> list[Finding]:
    """Return a finding if the last cloud-config was rejected."""
    reason = read_or_empty(paths.STATE / _FILE).partition("\n")[0]
    if not reason:
        return []
    severity = Severity.WRONG
    advice = "correct the cloud-config in /oem"
    if reason == LOST_URL:  # the settings there have probably not changed
        severity = Severity.NOTE
        advice = "wait until its server answers, or remove config_url"
    remedy = Remedy(f"{advice}, and then run: ", Command("systemctl restart kairos-agent"))
    return [Finding("cloud-config", severity, f"{KEPT}: {reason}", remedy, code="cloud-config-rejected")]
