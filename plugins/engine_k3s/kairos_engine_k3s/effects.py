"""Says what a change of k3s' flags and settings takes in a running cluster. No I/O.

Source: k3s-io/k3s, pkg/deploy/controller.go (what `--disable` deletes).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from kairos_core.interfaces.changes import Effect, MachineChange, SettingChange
from kairos_core.interfaces.cluster_settings import SettingScope
from kairos_core.version import is_older, version_numbers
from kairos_engine_k3s.flags import flag_of
from kairos_sdk.service.nested_settings import shown_value

ENCRYPTION = "--secrets-encryption"
VERSION = "k3s.install.version"

_PROVIDER = "--secrets-encryption-provider"

_READ_AT_START = (
    *("k3s.registries", "kubevip.eip", "memory_reserve"),
    *(f"p2p.vpn.{key}" for key in ("create", "interface", "ipv6", "subnet", "use")),
)
"""The settings, other than those of its own block, that change how a machine's k3s starts."""

_ADD_ONS = {
    "coredns": "CoreDNS, so pods resolve no names",
    "gateway-api-crd": "the Helm release of the Gateway API, with its admission policy. The CRDs and your routes stay",
    "local-storage": "the StorageClass local-path and its provisioner. Existing volumes stay",
    "metrics-server": "metrics-server, which kubectl top and autoscalers need",
    "runtimes": "the RuntimeClasses of k3s",
    "servicelb": "the pods of its load balancer, so Services of that type become unreachable",
    "traefik": "the ingress controller Traefik and its CRDs, with all your IngressRoutes and Middlewares",
}
"""What users lose with an add-on. The plan is made on a computer that may have no k3s, so any other gets `_ADD_ON`."""

_ADD_ON = (
    "the manifest {}, all its objects, and what its Helm charts have installed. With a CRD, all your objects of that "
    "kind are deleted"
)

_LATE_ENCRYPTION = {33: "v1.33.10+k3s1", 34: "v1.34.6+k3s1", 35: "v1.35.3+k3s1"}
"""The first releases that can encrypt an existing cluster. Source: docs.k3s.io, cli/secrets-encrypt."""


def flag_changes(before: Mapping[str, str], after: Mapping[str, str], version: str) -> Iterator[SettingChange]:
    """Yield a change for each flag whose value differs. A flag that has its default value must be left out."""
    for name in sorted(before.keys() | after.keys()):
        old = before.get(name)
        new = after.get(name)
        if old == new:
            continue
        flag = flag_of(name)
        if refusal := _refusal(name, before, after, version):
            yield SettingChange(name, Effect.REFUSAL, refusal)
        elif name == "--flannel-backend":
            yield SettingChange(name, flag.effect, _new_backend(old, new))
        elif new is None:
            yield _removal(name)
        elif name.startswith("--disable="):
            add_on = name.removeprefix("--disable=")
            yield SettingChange(name, Effect.BACKUP, f"k3s deletes {_ADD_ONS.get(add_on, _ADD_ON.format(add_on))}")
        else:
            yield SettingChange(name, flag.effect, flag.consequence, is_unknown=not flag.is_known)


def setting_changes(change: MachineChange) -> Iterator[SettingChange]:
    """Yield a change for each setting other than a flag that this machine's k3s depends on."""
    block = "k3s" if change.is_master else "k3s-agent"
    read = (*_READ_AT_START, *(f"{block}.{key}" for key in ("enabled", "env", "replace_args", "replace_env")))
    for name in sorted(change.before.keys() | change.after.keys()):
        new: Any = change.after.get(name)
        if change.before.get(name) == new:
            continue
        if name == VERSION and new:
            yield from version_change(str(new), change.version)
        elif any(f"{name}.".startswith(f"{each}.") for each in read):
            yield SettingChange(name, Effect.RESTART)


def version_change(wanted: str, installed: str) -> Iterator[SettingChange]:
    """Yield the refusal of a new `k3s.install.version` for a machine whose k3s has run, unless it has that version."""
    if wanted == installed:
        return
    if is_older(wanted, installed):
        advice = f"Set it to {installed}. To go back from an upgrade, run: kairos rollout undo kubernetes"
    else:
        advice = f"To upgrade, with a backup and the masters first, run: kairos upgrade kubernetes {wanted}"
    reason = f"it chooses the version only for a new machine, and kairos upgrade kubernetes changes {installed}"
    yield SettingChange(VERSION, Effect.REFUSAL, f"{reason}. {advice}")


def late_encryption_problem(version: str) -> str:
    """Return why this k3s cannot encrypt the Secrets of an existing cluster, or ""."""
    minor = (version_numbers(version) or (0, 0))[1]
    first = _LATE_ENCRYPTION.get(max(minor, min(_LATE_ENCRYPTION)), version)
    if not is_older(version, first):
        return ""
    return (
        f"k3s {version} cannot encrypt the Secrets of an existing cluster. First upgrade to {first} or later: "
        "kairos upgrade kubernetes VERSION"
    )


def _refusal(name: str, before: Mapping[str, str], after: Mapping[str, str], version: str) -> str:
    flag = flag_of(name)
    if flag.scope is SettingScope.CREATION and flag.effect is Effect.REFUSAL:
        created = f"with {shown_value(name, before[name])}" if name in before else "without it"
        return f"it counts only when a cluster is created. This one was created {created}. Remove it from the file"
    if name == ENCRYPTION and name in before:
        return "the encrypted Secrets would become unreadable. To decrypt them, see: k3s secrets-encrypt disable"
    if name == ENCRYPTION:
        return late_encryption_problem(version)
    if name == _PROVIDER and ENCRYPTION in before:
        return (
            "the Secrets would keep their key. Set the provider in k3s' config.yaml on all masters, and follow the "
            "manual of k3s secrets-encrypt rotate-keys"
        )
    return ""


def _removal(name: str) -> SettingChange:
    effect = flag_of(name).effect
    if name.startswith("--disable="):  # the backup is for an undo, which deletes the add-on again
        return SettingChange(name, effect, f"k3s installs {name.removeprefix('--disable=')} again")
    if name.startswith(("--node-label=", "--node-taint=")):
        return SettingChange(name, effect, "it stays on the Node until you remove it with kubectl")
    if name in ("--docker", "--container-runtime-endpoint", "--snapshotter", "--node-name", "--with-node-id"):
        return SettingChange(name, effect, flag_of(name).consequence)
    if name in ("--etcd-snapshot-retention", "--etcd-s3-retention"):
        return SettingChange(name, effect, "k3s deletes its snapshots beyond the default number")
    return SettingChange(name, Effect.RESTART if effect is Effect.REFUSAL else effect)


def _new_backend(old: str | None, new: str | None) -> str:
    if "none" in (old, new):
        return "the pod network is replaced. Running pods keep the old one until you reboot their machines"
    return "pods on different nodes may not reach each other until both nodes have restarted"
