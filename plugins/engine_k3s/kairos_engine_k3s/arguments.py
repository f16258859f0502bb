"""Parses and merges k3s arguments, knows the flags that need special handling, and separates the secrets. No I/O.

Source: docs.k3s.io, pages cli/server and cli/agent (k3s-io/docs at 0243496 and 1f023c0). A flag that is not listed here
takes one value; k3s itself rejects unknown flags.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from types import MappingProxyType

from kairos_sdk.service.arguments import Argument, CommandLine


def _words(text: str) -> frozenset[str]:
    return frozenset(text.split())


SWITCHES = _words(
    """
    alsologtostderr cluster-init cluster-reset debug disable-agent disable-apiserver disable-apiserver-lb
    disable-cloud-controller disable-controller-manager disable-default-registry-endpoint disable-etcd
    disable-helm-controller disable-kube-proxy disable-network-policy disable-scheduler docker
    embedded-registry enable-pprof etcd-disable-snapshots etcd-expose-metrics etcd-s3 etcd-s3-insecure
    etcd-s3-skip-ssl-verify etcd-snapshot-compress flannel-external-ip flannel-ipv6-masq kine-tls no-flannel
    nonroot-devices prefer-bundled-bin protect-kernel-defaults rootless secrets-encryption selinux
    supervisor-metrics tls-san-security with-node-id
    """
)
"""Flags without a value (`--debug`, or `--debug=false`)."""

ADDING = _words(
    """
    airgap-extra-registry disable etcd-arg helm-controller-arg kube-apiserver-arg kube-cloud-controller-arg
    kube-cloud-controller-manager-arg kube-controller-arg kube-controller-manager-arg kube-proxy-arg
    kube-scheduler-arg kubelet-arg node-external-dns node-internal-dns node-label node-taint tls-san
    """
)
"""Repeatable flags, whose values are combined."""

ADDRESS_LISTS = _words("cluster-cidr cluster-dns node-external-ip node-ip service-cidr")
"""k3s combines these too, but takes only one address per family. So the user's value must replace ours."""

SHORT = MappingProxyType(
    {
        "c": "config",
        "d": "data-dir",
        "i": "node-ip",
        "l": "log",
        "o": "write-kubeconfig",
        "s": "server",
        "t": "token",
    }
)

SECRET = MappingProxyType(
    {
        "agent-token": "K3S_AGENT_TOKEN",
        "cluster-secret": "K3S_CLUSTER_SECRET",
        "datastore-endpoint": "K3S_DATASTORE_ENDPOINT",
        "etcd-s3-access-key": "AWS_ACCESS_KEY_ID",
        "etcd-s3-secret-key": "AWS_SECRET_ACCESS_KEY",
        "etcd-s3-session-token": "AWS_SESSION_TOKEN",
        "token": "K3S_TOKEN",
        "vpn-auth": "K3S_VPN_AUTH",
    }
)
"""Flags that hold a secret, each with its environment variable: every user of the machine can read argv."""

CRITICAL = _words(
    """
    cluster-cidr cluster-dns cluster-domain disable-cloud-controller disable-helm-controller disable-network-policy
    egress-selector-mode embedded-registry flannel-backend flannel-external-ip flannel-ipv6-masq secrets-encryption
    secrets-encryption-provider service-cidr supervisor-metrics
    """
)
"""Flags that must be identical on all servers of a cluster, as must `--disable=servicelb` and the agent token."""

REMOVED = MappingProxyType(
    {
        "cluster-secret": "use --token",
        "no-deploy": "use --disable",
        "no-flannel": "set --flannel-backend=none in k3s.args of all masters",
    }
)
"""Flags that k3s has removed, each with its replacement."""


def _split(word: str) -> tuple[str, str, str]:
    """Split a flag into name, equals sign and value. As in Go's flag package, `-flag` and `--flag` are the same."""
    name, equals, value = word.removeprefix("-").removeprefix("-").partition("=")
    return SHORT.get(name, name), equals, value


_COMMAND_LINE = CommandLine(SWITCHES, ADDING, _split, no_value=("--",))
parse_arguments = _COMMAND_LINE.parse
merge_arguments = _COMMAND_LINE.merge


def without_overridden(ours: Iterable[Argument], theirs: Iterable[Argument]) -> list[Argument]:
    """Remove from Kairos' k3s arguments each flag that the user also sets. Repeatable flags are kept."""
    given = {argument.name for argument in theirs} - ADDING
    return [argument for argument in ours if argument.name not in given]


def as_in_config(words: Iterable[str], keys: Collection[str]) -> tuple[str, ...]:
    """Give each `--flag=value` the name that it has among the `keys` of k3s' configuration files.

    k3s puts those keys before its arguments (pkg/configfilearg/parser.go), and exits if a flag then has two names.
    """
    names = {f"--{name}": f"-{alias}" for alias, name in SHORT.items() if alias in keys}
    parts = (word.partition("=") for word in words)
    return tuple(names.get(flag, flag) + equals + value for flag, equals, value in parts)


def take_secrets(arguments: Iterable[Argument]) -> tuple[tuple[Argument, ...], dict[str, str]]:
    """Move secret arguments into environment variables. Return the remaining arguments and the variables."""
    visible = []
    secrets = {}
    for argument in arguments:
        if argument.name in SECRET and argument.value is not None:
            secrets[SECRET[argument.name]] = argument.value
        else:
            visible.append(argument)
    return tuple(visible), secrets


def component_value(arguments: Iterable[str], flag: str, key: str) -> str | None:
    """Return the last value of a component option, which is given as `--flag=key=value` (as with --kubelet-arg)."""
    start = f"--{flag}={key}="
    values = [text.removeprefix(start) for text in arguments if text.startswith(start)]
    return values[-1] if values else None
