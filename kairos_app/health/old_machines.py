"""The finding about machines whose Kairos is older than `MINIMUM_VERSION`. No I/O."""

from __future__ import annotations

from collections.abc import Iterator

from kairos_core.health.situation import Situation
from kairos_core.model import Finding, Severity
from kairos_core.version import MINIMUM_VERSION, is_older


def examine_old_machines(it: Situation) -> Iterator[Finding]:
    """Report the online machines that are too old, such as one that was switched off during the upgrades."""
    online = it.nodes & it.view.alive & it.view.nodes.keys()
    if old := [peer for peer in online if is_older(it.view.nodes[peer].version, MINIMUM_VERSION)]:
        yield Finding(
            "versions",
            Severity.WRONG,
            f"Kairos on {it.names_of(old)} is older than {MINIMUM_VERSION}, the oldest that works with this version",
            f"install Kairos {MINIMUM_VERSION} there with that release's install.sh, and only then a later version",
            code="kairos-too-old",
        )
