"""Says whether the scheduled backups of a cluster are on."""

from __future__ import annotations

from kairos_volumes import orders
from kairos_volumes.shared_parts import SharedParts

NAMESPACE = "kube-system"

ON_BY_DEFAULT = "kairos-volumes-on-by-default"
"""The empty ConfigMap of a cluster that has had this plugin from its start."""


def is_enabled(parts: SharedParts, *, is_on_by_default: bool) -> bool:
    """Return True if scheduled backups are on. An order overrides the default, and the setting `false` both."""
    setting = parts.settings.enable
    ordered = orders.read(parts.host, "enable")
    if setting is False:
        return False
    return bool(setting or is_on_by_default) if ordered is None else ordered is True
