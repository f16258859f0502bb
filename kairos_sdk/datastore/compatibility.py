"""Decides whether the installed Kubernetes can restore a snapshot. No I/O."""

from __future__ import annotations

from kairos_core.errors import EngineError, ExternalDatastoreError
from kairos_core.interfaces.datastore import Snapshot
from kairos_core.version import version_numbers

__all__ = ["check_datastore", "check_restorable"]


def check_datastore(snapshot: Snapshot, *, has_external_database: bool) -> None:
    """Raise EngineError unless a master with or without an external database can serve this snapshot's cluster."""
    if has_external_database and not snapshot.is_external:
        raise ExternalDatastoreError
    if snapshot.is_external and not has_external_database:
        raise EngineError(
            "the objects of this backup's cluster are in an external database, and this machine has no setting for "
            "it. Set p2p.auto.ha.external_db here, and restart the agent."
        )


def check_restorable(snapshot: Snapshot, engine: str, installed: str | None) -> None:
    """Raise EngineError if this engine cannot restore the snapshot. If the version is None, skip the version check.

    A restore on a newer version is an upgrade, which must not skip a minor version.
    Source: kubernetes.io, releases/version-skew-policy.
    """
    if snapshot.engine != engine:
        raise EngineError(
            f"the backup is from a {snapshot.engine} cluster, and this machine runs {engine}. Use another backup, or "
            f"set p2p.plugins.engine to {snapshot.engine}."
        )
    if installed in (None, snapshot.version):
        return
    theirs = version_numbers(snapshot.version)
    ours = version_numbers(installed or "")
    if not theirs or not theirs <= ours < (theirs[0], theirs[1] + 2):
        raise EngineError(
            f"the backup is from {engine} {snapshot.version}, and this machine has {installed}. A restore needs the "
            f"same version, or a newer one up to the next minor version. Install {snapshot.version} on this machine."
        )
