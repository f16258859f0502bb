"""Compares the flags with which k3s deletes its own snapshots of etcd. No I/O.

Source: k3s-io/k3s, pkg/cli/server/server.go and pkg/etcd/snapshot.go.
"""

import re

from kairos_core import SecretStr
from kairos_core.interfaces.cluster_settings import SettingScope
from kairos_fleet.definition.master_settings import Kept, Table

LOCAL = "--etcd-snapshot-retention"
S3 = "--etcd-s3-retention"

DEFAULT = 5


def pattern_of(flag: str) -> re.Pattern[str]:
    """Return a pattern for a flag and its number, in a command line or a list of YAML. The number may be an item."""
    return re.compile(rf"""(?P<start>{flag}[=, "'\\]+)(?P<count>-?\d+)""")


def has_retention(arguments: str) -> bool:
    """Return True if the arguments have one of the flags."""
    return LOCAL in arguments or S3 in arguments


def flags_to_keep(present: str, following: str) -> dict[str, int]:
    """Return the values that the `following` arguments need to keep as many snapshots as the `present` ones."""
    kept = {}
    local = _count(present, LOCAL, DEFAULT)
    next_local = _count(following, LOCAL, DEFAULT)
    if _keeps_fewer(next_local, local):
        kept[LOCAL] = next_local = local
    s3 = _count(present, S3, local)  # without its own flag, it follows the other
    if _keeps_fewer(_count(following, S3, next_local), s3):
        kept[S3] = s3
    return kept


def with_present_retention(restored: Table, present: Table) -> Table:
    """Return a backup's settings of the masters, with this machine's flags if those keep more snapshots."""
    if not (flags := _flags_in(present)):  # a new master has no snapshots
        return restored
    table = dict(restored)
    for flag, count in flags_to_keep(flags, _flags_in(restored)).items():
        table[flag] = Kept(scope=SettingScope.SHARED, shown=str(count), value=SecretStr(f"{flag}={count}"))
    return table


def _flags_in(table: Table) -> str:
    return " ".join(f"{flag}={table[flag].shown}" for flag in (LOCAL, S3) if flag in table)


def _count(arguments: str, flag: str, default: int) -> int:
    counts = [int(match["count"]) for match in pattern_of(flag).finditer(arguments)]
    return counts[-1] if counts else default


def _keeps_fewer(count: int, other: int) -> bool:
    """A number below 1 keeps all snapshots."""
    return count >= 1 and (other < 1 or count < other)
