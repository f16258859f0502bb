"""`kairos doctor` checks for settings that stop k3s from starting or disable a feature.

Source: docs.k3s.io, cli/server ("Critical Configuration Values") and installation/registry-mirror; kubernetes.io,
reference/config-api/kubelet-config (failCgroupV1).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from ipaddress import ip_network
from itertools import chain
from pathlib import Path

from kairos_core import Finding, Severity
from kairos_engine_k3s.arguments import component_value
from kairos_engine_k3s.dual_stack import families_of
from kairos_engine_k3s.flags import CRITICAL, REMOVED
from kairos_engine_k3s.launch import AGENT_TOKEN, Launch
from kairos_sdk.service.arguments import argument_value

REGISTRIES = "/etc/rancher/k3s/registries.yaml"
_OURS = ("token", "server", "cluster-init", "node-name", "node-ip", "flannel-iface")
_RANGES = {"cluster-cidr": "10.42.0.0/16", "service-cidr": "10.43.0.0/16"}
_KUBE_VIP_SERVICES = re.compile(r"""name: svc_enable\s+value: ["']true""")
_WITHOUT_CGROUP_V1 = 35
"""The first Kubernetes minor version whose kubelet refuses to start on cgroup v1 by default."""


def advise(root: Path, launches: Sequence[Launch], version: Callable[[], str]) -> Iterator[Finding]:
    """Yield findings about the k3s settings. `version` returns the k3s version, and is called only if needed."""
    yield from _replaced(launches)
    yield from _removed(launches)
    yield from _ranges(launches)
    yield from _families(launches)
    yield from _load_balancers(launches)
    yield from _critical(launches)
    yield from _registry(root, launches)
    yield from _cgroups(root, launches, version)


def _replaced(launches: Sequence[Launch]) -> Iterator[Finding]:
    configured = set(map(_name, chain.from_iterable(launch.configured for launch in launches)))
    names = [name for name in _OURS if name in configured]
    if names:
        message = f"config.yaml sets {', '.join(names)}, which overrides the values from Kairos"
        yield Finding(
            "k3s' own file",
            Severity.NOTE,
            message,
            "remove these keys from k3s' config.yaml, unless you want to override Kairos",
        )


def _removed(launches: Sequence[Launch]) -> Iterator[Finding]:
    given = {_name(text) for launch in launches for text in launch.effective}
    given |= {"cluster-secret" for launch in launches if "K3S_CLUSTER_SECRET" in launch.environment}
    for name, remedy in REMOVED.items():
        if name in given:
            yield Finding("k3s flags", Severity.NOTE, f"current k3s releases no longer have the flag --{name}", remedy)


def _ranges(launches: Sequence[Launch]) -> Iterator[Finding]:
    given = {name: {argument_value(launch.effective, name) or "" for launch in launches} for name in _RANGES}
    for name, texts in given.items():
        wrong = [text for text in sorted(texts - {""}) if not all(map(is_network, text.split(",")))]
        if wrong:
            remedy = f"use a CIDR such as {_RANGES[name]}"
            yield Finding(
                "k3s flags", Severity.WRONG, f"--{name}={wrong[0]} is not a valid CIDR: k3s will not start", remedy
            )


def _families(launches: Sequence[Launch]) -> Iterator[Finding]:
    for launch in launches:
        pods, services = (set(families_of(launch.of_cluster(name))) for name in _RANGES)
        is_default = not all(map(launch.of_cluster, _RANGES))  # a default range has one family, that of the node
        if len(pods) != len(services) or (pods != services and not is_default):
            message = "--cluster-cidr and --service-cidr have different IP families: k3s will not start"
            yield Finding(
                "dual stack",
                Severity.WRONG,
                message,
                "give both --cluster-cidr and --service-cidr an IPv4 and an IPv6 network",
            )
            return


def _load_balancers(launches: Sequence[Launch]) -> Iterator[Finding]:
    for launch in launches:
        is_on = any(_KUBE_VIP_SERVICES.search(file.content) for file in launch.manifests)
        if is_on and "servicelb" not in launch.of_cluster("disable").split(","):
            message = "kube-vip (enableServices) and k3s' ServiceLB both manage Services of type LoadBalancer"
            yield Finding("load balancer", Severity.NOTE, message, "add --disable=servicelb to k3s.args of all masters")
            return


def is_network(text: str) -> bool:
    """Return True if k3s accepts the text as a CIDR. Host bits may be set (Go, net.ParseCIDR)."""
    try:
        ip_network(text, strict=False)
    except ValueError:
        return False
    return text.partition("/")[2].isdecimal()


def _critical(launches: Sequence[Launch]) -> Iterator[Finding]:
    masters = [launch for launch in launches if launch.is_server and launch.has_company]
    given = dict.fromkeys(text for launch in masters for text in launch.effective if _is_critical(text))
    own = any(AGENT_TOKEN in each.environment and AGENT_TOKEN not in each.passing for each in masters)
    names = [*given, *(["--agent-token"] if own else [])]
    if names:
        message = f"all masters must have the same {' '.join(names)}: k3s refuses one that differs"
        yield Finding("k3s flags", Severity.NOTE, message, "check that k3s.args is the same on all masters")


def _registry(root: Path, launches: Sequence[Launch]) -> Iterator[Finding]:
    for launch in launches:
        file = argument_value(launch.effective, "private-registry") or REGISTRIES
        if launch.is_on("embedded-registry") and not (root / file.lstrip("/")).exists():
            message = f"the embedded registry shares nothing without {file}"
            remedy = 'write into that file on each node: mirrors: {"*": {}}'
            yield Finding("embedded registry", Severity.NOTE, message, remedy)
            return


def _cgroups(root: Path, launches: Sequence[Launch], version: Callable[[], str]) -> Iterator[Finding]:
    if (root / "sys/fs/cgroup/cgroup.controllers").exists() or not (root / "sys/fs/cgroup").exists():
        return
    is_allowed = all(component_value(each.effective, "kubelet-arg", "fail-cgroupv1") == "false" for each in launches)
    found = version() if launches and not is_allowed else ""
    minor = re.match(r"v1\.(\d+)\.", found)
    if minor and int(minor[1]) >= _WITHOUT_CGROUP_V1:
        remedy = (
            "boot with systemd.unified_cgroup_hierarchy=1, or set --kubelet-arg=fail-cgroupv1=false in k3s.args and "
            "k3s-agent.args"
        )
        yield Finding("cgroup v1", Severity.WRONG, f"k3s {found} does not run on a machine with cgroup v1", remedy)


def _name(text: str) -> str:
    return text.removeprefix("--").partition("=")[0]


def _is_critical(text: str) -> bool:
    return _name(text) in CRITICAL or (_name(text) == "disable" and "servicelb" in text.partition("=")[2].split(","))
