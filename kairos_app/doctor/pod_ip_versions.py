"""Checks that this machine and its pods have an IP version in common, and that it can run pods with IPv6. No I/O."""

from __future__ import annotations

from collections.abc import Iterator

from kairos_core.config import Config
from kairos_core.config.cidr_overlap import KubernetesRange, has_ipv6_pods, kubernetes_ranges
from kairos_core.config.flannel import flannel_backend, masquerades_ipv6
from kairos_core.model import Finding, FindingKind, Severity
from kairos_core.net.vpn_settings import IPV6_PODS_MTU, MIN_MTU

_VXLAN_OVER_IPV6 = 70
"""Bytes that flannel's default tunnel adds to a packet."""

_PODS_OFFLINE = FindingKind("pods-lack-ip-version", is_per_machine=True)
_IPV6_DISABLED = FindingKind("ipv6-disabled", is_per_machine=True)


def examine_pod_ip_versions(config: Config, versions: frozenset[int], *, allows_ipv6: bool) -> Iterator[Finding]:
    """Yield the problems of a machine that reaches other sites in these IP `versions`."""
    pods = [each for each in kubernetes_ranges(config) if each.who == "pods"]
    if has_ipv6_pods(config):
        if not allows_ipv6:
            yield _disabled_ipv6()
        if flannel_backend(config) == "vxlan":
            yield from _small_mtu(config)
    if pods and len(versions) == 1:
        yield from _offline_pods(config, pods, min(versions))


def _disabled_ipv6() -> Finding:
    message = "the pods have an IPv6 range, but IPv6 is disabled in this machine's kernel"
    remedy = (
        "remove ipv6.disable=1 from the kernel command line and the disable_ipv6 settings from /etc/sysctl.d, and "
        "reboot. For a new cluster, you can remove the IPv6 ranges instead"
    )
    return Finding("dual stack", Severity.WRONG, message, remedy, kind=_IPV6_DISABLED)


def _small_mtu(config: Config) -> Iterator[Finding]:
    """Report a setting `p2p.vpn.mtu` with which flannel cannot create its IPv6 tunnel."""
    mtu = getattr(config.settings.get("p2p.vpn"), "mtu", None)
    if mtu and mtu - _VXLAN_OVER_IPV6 < MIN_MTU and config.p2p and config.p2p.vpn.used:
        message = f"p2p.vpn.mtu is {mtu}, which leaves the pods less than the {MIN_MTU} bytes that IPv6 needs"
        remedy = f"remove that setting, or set it to {IPV6_PODS_MTU} or more"
        yield Finding("dual stack", Severity.WRONG, message, remedy, code="mtu-too-small-for-ipv6")


def _offline_pods(config: Config, pods: list[KubernetesRange], version: int) -> Iterator[Finding]:
    """Report pods that cannot use `version`, the only one in which this machine reaches the internet."""
    usable = next((each.network for each in pods if each.network.version == version), None)
    has_flannel = flannel_backend(config) != "none"
    is_masqueraded = version == 4 or masquerades_ipv6(config)
    if usable is None:
        missing = pods[0].network.version
        cause = f"the pods have only IPv{missing}"
        remedy = f"give this machine IPv{missing}"
        if has_flannel:
            remedy += (
                ". Or create the cluster with dual stack, which cannot be added later: put --cluster-cidr=10.42.0.0/16,"
                "fd42::/56 --service-cidr=10.43.0.0/16,fd43::/112 --flannel-ipv6-masq into k3s.args"
            )
    elif has_flannel and not usable.is_global and not is_masqueraded:
        cause = f"the pods' IPv6 range {usable} is private"
        remedy = "add --flannel-ipv6-masq to k3s.args"
    else:
        return
    message = f"this machine has only IPv{version}, and {cause}, so its pods cannot reach the internet"
    yield Finding("IP version", Severity.NOTE, message, remedy, kind=_PODS_OFFLINE)
