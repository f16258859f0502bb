"""The table of what a change of each k3s flag and setting takes in a running cluster. No I/O.

Source: k3s-io/k3s, pkg/cli/cmds (the flags), pkg/agent/config/config.go (what a worker asks a server for when it
starts), and pkg/deploy/controller.go (what `--disable` deletes).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from kairos_core.interfaces.changes import Effect, MachineChange, SettingChange
from kairos_core.version import is_older, version_numbers
from kairos_sdk.service.nested_settings import shown_value

ENCRYPTION = "--secrets-encryption"
VERSION = "k3s.install.version"

FIXED = (
    *("--cluster-cidr", "--cluster-dns", "--cluster-domain", "--service-cidr"),
    *(f"--kube-apiserver-arg={option}" for option in ("etcd-prefix", "etcd-servers", "service-cluster-ip-range")),
)
"""The flags that count only when a cluster is created."""

_PROVIDER = "--secrets-encryption-provider"

_FLAGS = {
    Effect.RESTART: """
        advertise-address advertise-port agent-token agent-token-file airgap-extra-registry alsologtostderr
        apiserver-bind-address apiserver-port bind-address config container-runtime-endpoint data-dir datastore-cafile
        datastore-certfile datastore-endpoint datastore-keyfile debug default-local-storage-path default-runtime
        disable-apiserver-lb disable-controller-manager disable-default-registry-endpoint disable-helm-controller
        disable-scheduler docker enable-pprof etcd-arg etcd-disable-snapshots etcd-expose-metrics etcd-s3
        etcd-s3-access-key etcd-s3-bucket etcd-s3-bucket-lookup-type etcd-s3-config-secret etcd-s3-endpoint
        etcd-s3-endpoint-ca etcd-s3-folder etcd-s3-insecure etcd-s3-proxy etcd-s3-region etcd-s3-secret-key
        etcd-s3-session-token etcd-s3-skip-ssl-verify etcd-s3-timeout etcd-snapshot-compress etcd-snapshot-dir
        etcd-snapshot-name etcd-snapshot-reconcile-interval etcd-snapshot-schedule-cron flannel-cni-conf flannel-conf
        flannel-iface helm-controller-arg helm-job-image image-credential-provider-bin-dir
        image-credential-provider-config image-service-endpoint kine-tls kube-apiserver-arg kube-cloud-controller-arg
        kube-cloud-controller-manager-arg kube-controller-arg kube-controller-manager-arg kube-proxy-arg
        kube-scheduler-arg kubelet-arg lb-server-port log node-external-dns node-external-ip node-internal-dns node-ip
        node-label node-taint nonroot-devices pause-image prefer-bundled-bin private-registry protect-kernel-defaults
        resolv-conf rootless secrets-encryption-provider selinux server servicelb-namespace snapshotter tls-san
        tls-san-security token token-file v vmodule vpn-auth vpn-auth-file write-kubeconfig write-kubeconfig-group
        write-kubeconfig-mode write-kubeconfig-name
        """,
    Effect.RESTART_ALL: """
        disable-cloud-controller disable-kube-proxy disable-network-policy egress-selector-mode embedded-registry
        flannel-backend flannel-external-ip flannel-ipv6-masq https-listen-port kube-apiserver-arg=tls-cipher-suites
        kube-apiserver-arg=tls-min-version service-node-port-range supervisor-metrics supervisor-port
        system-default-registry
        """,
    Effect.BACKUP: """
        cluster-init disable disable-agent disable-apiserver disable-etcd etcd-s3-retention etcd-snapshot-retention
        kube-apiserver-arg=encryption-provider-config node-name with-node-id
        """,
    Effect.PROCEDURE: "secrets-encryption",
    Effect.REFUSAL: "cluster-reset cluster-reset-restore-path help",
}

EFFECTS = {f"--{flag}": effect for effect, flags in _FLAGS.items() for flag in flags.split()}
"""By flag, or by `FLAG=OPTION` where an option of a component differs from the others."""
EFFECTS |= dict.fromkeys(FIXED, Effect.REFUSAL)

_READ_AT_START = (
    *("k3s.registries", "kubevip.eip", "memory_reserve"),
    *(f"p2p.vpn.{key}" for key in ("create", "interface", "ipv6", "subnet", "use")),
)
"""The settings, other than those of its own block, that change how a machine's k3s starts."""

_NEW_NODE = "the machine registers as a new Node. Local volumes stay bound to the old one"
_NEW_CONTAINERS = "the machine needs its images again, and a reboot to replace the running containers"
_OLD_RULES = "Its iptables rules stay until you run: kairos restart --reboot NODE"
_RESTORE = "k3s would reset the cluster's data at each start. To restore a backup, run: kairos restore"
_CONSEQUENCES = {
    "--cluster-init": "a master with SQLite converts its data to etcd, and cannot go back",
    "--cluster-reset": _RESTORE,
    "--cluster-reset-restore-path": _RESTORE,
    "--container-runtime-endpoint": _NEW_CONTAINERS,
    "--default-local-storage-path": "existing volumes stay where they are",
    "--disable-agent": "the master's Node stops running pods",
    "--disable-kube-proxy": f"another program must replace kube-proxy. {_OLD_RULES}",
    "--disable-network-policy": f"NetworkPolicies are no longer updated. {_OLD_RULES}",
    "--docker": _NEW_CONTAINERS,
    "--etcd-s3-retention": "k3s deletes its snapshots beyond that number",
    "--etcd-snapshot-retention": "k3s deletes its snapshots beyond that number",
    "--help": "k3s would print its help, and exit. Remove the flag",
    "--kube-apiserver-arg=encryption-provider-config": "existing Secrets stay as they are until you rewrite them",
    "--node-name": _NEW_NODE,
    "--snapshotter": _NEW_CONTAINERS,
    "--with-node-id": _NEW_NODE,
    ENCRYPTION: (
        "one master creates a key, all Secrets are rewritten with it, and the masters restart once more. Until then, "
        "the other masters cannot read Secrets. Earlier backups keep the clear text. This cannot be undone"
    ),
}
"""What else happens when a flag is added, or gets another value."""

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


def effect_of(name: str) -> Effect | None:
    """Return the effect of a flag such as `--kubelet-arg=max-pods`, or None for one that the table lacks."""
    return EFFECTS.get(name) or EFFECTS.get(name.partition("=")[0])


def flag_changes(before: Mapping[str, str], after: Mapping[str, str], version: str) -> Iterator[SettingChange]:
    """Yield a change for each flag whose value differs. A flag that has its default value must be left out."""
    for name in sorted(before.keys() | after.keys()):
        old = before.get(name)
        new = after.get(name)
        if old == new:
            continue
        if refusal := _refusal(name, before, after, version):
            yield SettingChange(name, Effect.REFUSAL, refusal)
        elif name == "--flannel-backend":
            yield SettingChange(name, EFFECTS[name], _new_backend(old, new))
        elif new is None:
            yield _removal(name)
        elif name.startswith("--disable="):
            add_on = name.removeprefix("--disable=")
            yield SettingChange(name, Effect.BACKUP, f"k3s deletes {_ADD_ONS.get(add_on, _ADD_ON.format(add_on))}")
        else:  # nobody knows what a flag of a later k3s does to the data
            yield SettingChange(name, effect_of(name) or Effect.BACKUP, _CONSEQUENCES.get(name, ""))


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
    if name in FIXED:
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
    effect = effect_of(name) or Effect.RESTART
    if name.startswith("--disable="):  # the backup is for an undo, which deletes the add-on again
        return SettingChange(name, effect, f"k3s installs {name.removeprefix('--disable=')} again")
    if name.startswith(("--node-label=", "--node-taint=")):
        return SettingChange(name, effect, "it stays on the Node until you remove it with kubectl")
    if name in ("--docker", "--container-runtime-endpoint", "--snapshotter", "--node-name", "--with-node-id"):
        return SettingChange(name, effect, _CONSEQUENCES[name])
    return SettingChange(name, Effect.RESTART if effect is Effect.REFUSAL else effect)


def _new_backend(old: str | None, new: str | None) -> str:
    if "none" in (old, new):
        return "the pod network is replaced. Running pods keep the old one until you reboot their machines"
    return "pods on different nodes may not reach each other until both nodes have restarted"
