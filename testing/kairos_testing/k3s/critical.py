"""Settings that all servers of a cluster must share: k3s compares them before a server joins.

Source: k3s-io/k3s pkg/daemons/config/types.go (CriticalControlArgs) and pkg/cluster/bootstrap.go (compareConfig).
"""

from __future__ import annotations

from collections.abc import Mapping

from kairos_testing.k3s.flags import Options
from kairos_testing.k3s.network import ranges

_DEFAULTS = {
    "cluster-dns": "10.43.0.10",
    "cluster-domain": "cluster.local",
    "egress-selector-mode": "agent",
    "flannel-backend": "vxlan",
    "secrets-encryption-provider": "aescbc",
}
_SWITCHES = (
    "disable-cloud-controller",
    "disable-helm-controller",
    "disable-network-policy",
    "embedded-registry",
    "flannel-external-ip",
    "flannel-ipv6-masq",
    "secrets-encryption",
    "supervisor-metrics",
)


def critical_settings(options: Options) -> dict[str, str]:
    """Return the settings that must be equal on all servers, keyed by the names that k3s uses in its messages."""
    switches = {name: options.is_set(name) for name in _SWITCHES}
    switches["disable-service-lb"] = "servicelb" in options.values("disable")
    given = {name: ",".join(options.values(name)) or usual for name, usual in _DEFAULTS.items()}
    given |= {name: ",".join(ranges(options, name)) for name in ("cluster-cidr", "service-cidr")}
    return given | {name: str(is_on).lower() for name, is_on in switches.items()}


def mismatches(ours: Mapping[str, str], theirs: Mapping[str, str]) -> list[str]:
    """Return the names of the settings that differ; a setting that an older server does not report counts as equal."""
    return [name for name, value in ours.items() if theirs.get(name, value) != value]
