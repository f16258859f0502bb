"""The table of k3s' flags, with a row for each, and the safe answers for a flag that it lacks. No I/O.

It has the flags of `k3s server` and `k3s agent` up to v1.38, also the hidden ones. k3s itself cannot replace it: a
laptop has no k3s, and the help does not say what a change does. An acceptance test compares it with the real help.

Source: k3s-io/k3s, pkg/cli/cmds (the flags), pkg/daemons/config/types.go (what servers compare), and
pkg/agent/config/config.go (what a worker asks a server for when it starts).
"""

import re
from dataclasses import KW_ONLY, dataclass, replace
from enum import Enum, auto
from typing import NamedTuple

from kairos_core.interfaces.changes import Effect
from kairos_core.interfaces.cluster_settings import SettingScope


class Kind(Enum):
    """The values that a flag takes."""

    VALUE = auto()  # one; the last one counts
    SWITCH = auto()  # none (`--debug`, or `--debug=false`)
    LIST = auto()  # several, which k3s combines
    ADDRESSES = auto()  # the same, but only one for each IP family. So the user's value must replace Kairos'


class Removal(NamedTuple):
    """The first minor version of k3s that does not run with a flag, and what to do instead."""

    version: tuple[int, int]
    remedy: str


@dataclass(frozen=True, slots=True)
class Flag:
    """What Kairos knows about a flag.

    `effect` is what a change takes in a running cluster, and `consequence` what else happens when the flag is added or
    gets another value. A flag with a `scope` belongs to the cluster, and one without to a single machine. A flag that
    `is_secret` is passed as its `variable`, because every user of the machine can read a process' arguments.
    """

    kind: Kind
    effect: Effect
    scope: SettingScope | None = None
    _: KW_ONLY
    short: str = ""
    variable: str = ""
    is_secret: bool = False
    default: str = ""
    consequence: str = ""
    removal: Removal | None = None
    is_known: bool = True


VALUE = Kind.VALUE
SWITCH = Kind.SWITCH
LIST = Kind.LIST
ADDRESSES = Kind.ADDRESSES

RESTART = Effect.RESTART
RESTART_ALL = Effect.RESTART_ALL
BACKUP = Effect.BACKUP
PROCEDURE = Effect.PROCEDURE
REFUSAL = Effect.REFUSAL

SHARED = SettingScope.SHARED
PERMANENT = SettingScope.PERMANENT
CREATION = SettingScope.CREATION
REGISTRATION = SettingScope.REGISTRATION

_CONVERSION = "a master with SQLite converts its data to etcd, and cannot go back"
_ENCRYPTION = (
    "one master creates a key, all Secrets are rewritten with it, and the masters restart once more. Until then, "
    "the other masters cannot read Secrets. Earlier backups keep the clear text. This cannot be undone"
)
_FEWER_SNAPSHOTS = "k3s deletes its snapshots beyond that number"
_NEW_CONTAINERS = "the machine needs its images again, and a reboot to replace the running containers"
_NEW_NODE = "the machine registers as a new Node. Local volumes stay bound to the old one"
_OLD_RULES = "Its iptables rules stay until you run: kairos restart --reboot NODE"
_NO_KUBE_PROXY = f"another program must replace kube-proxy. {_OLD_RULES}"
_NO_POLICIES = f"NetworkPolicies are no longer updated. {_OLD_RULES}"
_RESTORE = "k3s would reset the cluster's data at each start. To restore a backup, run: kairos restore"
_WITHOUT_DOCKER = "use k3s' own containerd, or run cri-dockerd and set --container-runtime-endpoint"
_WITHOUT_FLANNEL = "set --flannel-backend=none in k3s.args of all masters"

FLAGS = {
    "advertise-address": Flag(VALUE, RESTART),
    "advertise-port": Flag(VALUE, RESTART),
    "agent-token": Flag(VALUE, RESTART, variable="K3S_AGENT_TOKEN", is_secret=True),
    "agent-token-file": Flag(VALUE, RESTART, variable="K3S_AGENT_TOKEN_FILE"),
    "airgap-extra-registry": Flag(LIST, RESTART),
    "alsologtostderr": Flag(SWITCH, RESTART),
    "apiserver-bind-address": Flag(VALUE, RESTART, variable="K3S_APISERVER_BIND_ADDRESS"),
    "apiserver-lb-policy": Flag(VALUE, RESTART, default="first"),
    "apiserver-port": Flag(VALUE, RESTART, variable="K3S_APISERVER_PORT"),
    "bind-address": Flag(VALUE, RESTART),
    "cluster-cidr": Flag(ADDRESSES, REFUSAL, CREATION, default="10.42.0.0/16"),
    "cluster-dns": Flag(ADDRESSES, REFUSAL, CREATION, default="10.43.0.10"),
    "cluster-domain": Flag(VALUE, REFUSAL, CREATION, default="cluster.local"),
    "cluster-init": Flag(SWITCH, BACKUP, variable="K3S_CLUSTER_INIT", consequence=_CONVERSION),
    "cluster-reset": Flag(SWITCH, REFUSAL, variable="K3S_CLUSTER_RESET", consequence=_RESTORE),
    "cluster-reset-restore-path": Flag(VALUE, REFUSAL, consequence=_RESTORE),
    "cluster-secret": Flag(
        VALUE, RESTART, variable="K3S_CLUSTER_SECRET", is_secret=True, removal=Removal((1, 26), "use --token")
    ),
    "config": Flag(VALUE, RESTART, short="c", variable="K3S_CONFIG_FILE"),
    "container-runtime-endpoint": Flag(VALUE, RESTART, consequence=_NEW_CONTAINERS),
    "data-dir": Flag(VALUE, RESTART, short="d", variable="K3S_DATA_DIR"),
    "datastore-cafile": Flag(VALUE, RESTART, SHARED, variable="K3S_DATASTORE_CAFILE"),
    "datastore-certfile": Flag(VALUE, RESTART, SHARED, variable="K3S_DATASTORE_CERTFILE"),
    "datastore-endpoint": Flag(VALUE, RESTART, CREATION, variable="K3S_DATASTORE_ENDPOINT", is_secret=True),
    "datastore-keyfile": Flag(VALUE, RESTART, SHARED, variable="K3S_DATASTORE_KEYFILE"),
    "debug": Flag(SWITCH, RESTART, variable="K3S_DEBUG"),
    "default-local-storage-path": Flag(VALUE, RESTART, SHARED, consequence="existing volumes stay where they are"),
    "default-runtime": Flag(VALUE, RESTART),
    "disable": Flag(LIST, BACKUP, SHARED),
    "disable-agent": Flag(SWITCH, BACKUP, consequence="the master's Node stops running pods"),
    "disable-apiserver": Flag(SWITCH, BACKUP),
    "disable-apiserver-lb": Flag(SWITCH, RESTART),
    "disable-cloud-controller": Flag(SWITCH, RESTART_ALL, SHARED),
    "disable-controller-manager": Flag(SWITCH, RESTART),
    "disable-default-registry-endpoint": Flag(SWITCH, RESTART),
    "disable-etcd": Flag(SWITCH, BACKUP),
    "disable-helm-controller": Flag(SWITCH, RESTART, SHARED),
    "disable-kube-proxy": Flag(SWITCH, RESTART_ALL, SHARED, consequence=_NO_KUBE_PROXY),
    "disable-network-policy": Flag(SWITCH, RESTART_ALL, SHARED, consequence=_NO_POLICIES),
    "disable-scheduler": Flag(SWITCH, RESTART),
    "docker": Flag(SWITCH, RESTART, consequence=_NEW_CONTAINERS, removal=Removal((1, 39), _WITHOUT_DOCKER)),
    "egress-selector-mode": Flag(VALUE, RESTART_ALL, SHARED, default="agent"),
    "embedded-registry": Flag(SWITCH, RESTART_ALL, SHARED),
    "enable-pprof": Flag(SWITCH, RESTART),
    "etcd-arg": Flag(LIST, RESTART, SHARED),
    "etcd-disable-snapshots": Flag(SWITCH, RESTART, SHARED),
    "etcd-expose-metrics": Flag(SWITCH, RESTART, SHARED),
    "etcd-s3": Flag(SWITCH, RESTART, SHARED),
    "etcd-s3-access-key": Flag(VALUE, RESTART, SHARED, variable="AWS_ACCESS_KEY_ID", is_secret=True),
    "etcd-s3-bucket": Flag(VALUE, RESTART, SHARED),
    "etcd-s3-bucket-lookup-type": Flag(VALUE, RESTART, SHARED),
    "etcd-s3-config-secret": Flag(VALUE, RESTART, SHARED),
    "etcd-s3-endpoint": Flag(VALUE, RESTART, SHARED),
    "etcd-s3-endpoint-ca": Flag(VALUE, RESTART, SHARED),
    "etcd-s3-folder": Flag(VALUE, RESTART, SHARED),
    "etcd-s3-insecure": Flag(SWITCH, RESTART, SHARED),
    "etcd-s3-proxy": Flag(VALUE, RESTART, SHARED),
    "etcd-s3-region": Flag(VALUE, RESTART, SHARED),
    "etcd-s3-retention": Flag(VALUE, BACKUP, SHARED, consequence=_FEWER_SNAPSHOTS),
    "etcd-s3-secret-key": Flag(VALUE, RESTART, SHARED, variable="AWS_SECRET_ACCESS_KEY", is_secret=True),
    "etcd-s3-session-token": Flag(VALUE, RESTART, SHARED, variable="AWS_SESSION_TOKEN", is_secret=True),
    "etcd-s3-skip-ssl-verify": Flag(SWITCH, RESTART, SHARED),
    "etcd-s3-timeout": Flag(VALUE, RESTART, SHARED),
    "etcd-snapshot-compress": Flag(SWITCH, RESTART, SHARED),
    "etcd-snapshot-dir": Flag(VALUE, RESTART),
    "etcd-snapshot-name": Flag(VALUE, RESTART, SHARED),
    "etcd-snapshot-reconcile-interval": Flag(VALUE, RESTART, SHARED),
    "etcd-snapshot-restrictions": Flag(LIST, RESTART, SHARED),
    "etcd-snapshot-retention": Flag(VALUE, BACKUP, SHARED, consequence=_FEWER_SNAPSHOTS),
    "etcd-snapshot-schedule-cron": Flag(VALUE, RESTART, SHARED),
    "flannel-backend": Flag(VALUE, RESTART_ALL, SHARED, default="vxlan"),
    "flannel-cni-conf": Flag(VALUE, RESTART),
    "flannel-conf": Flag(VALUE, RESTART),
    "flannel-external-ip": Flag(SWITCH, RESTART_ALL, SHARED),
    "flannel-iface": Flag(VALUE, RESTART),
    "flannel-ipv6-masq": Flag(SWITCH, RESTART_ALL, SHARED),
    "helm-controller-arg": Flag(LIST, RESTART, SHARED),
    "helm-job-image": Flag(VALUE, RESTART, SHARED),
    "help": Flag(SWITCH, REFUSAL, consequence="k3s would print its help, and exit. Remove the flag"),
    "https-listen-port": Flag(VALUE, RESTART_ALL),
    "image-credential-provider-bin-dir": Flag(VALUE, RESTART),
    "image-credential-provider-config": Flag(VALUE, RESTART),
    "image-service-endpoint": Flag(VALUE, RESTART),
    "kine-tls": Flag(SWITCH, RESTART),
    "kube-apiserver-arg": Flag(LIST, RESTART, SHARED),
    "kube-apiserver-arg=encryption-provider-config": Flag(
        LIST, BACKUP, PERMANENT, consequence="existing Secrets stay as they are until you rewrite them"
    ),
    "kube-apiserver-arg=etcd-prefix": Flag(LIST, REFUSAL, CREATION),
    "kube-apiserver-arg=etcd-servers": Flag(LIST, REFUSAL, CREATION),
    "kube-apiserver-arg=service-cluster-ip-range": Flag(LIST, REFUSAL, CREATION),
    "kube-apiserver-arg=tls-cipher-suites": Flag(LIST, RESTART_ALL, SHARED),
    "kube-apiserver-arg=tls-min-version": Flag(LIST, RESTART_ALL, SHARED),
    "kube-cloud-controller-arg": Flag(LIST, RESTART, SHARED),
    "kube-cloud-controller-manager-arg": Flag(LIST, RESTART, SHARED),
    "kube-controller-arg": Flag(LIST, RESTART, SHARED),
    "kube-controller-manager-arg": Flag(LIST, RESTART, SHARED),
    "kube-proxy-arg": Flag(LIST, RESTART),
    "kube-scheduler-arg": Flag(LIST, RESTART, SHARED),
    "kubelet-arg": Flag(LIST, RESTART),
    "kubelet-arg=node-labels": Flag(LIST, RESTART, REGISTRATION),
    "kubelet-arg=register-with-taints": Flag(LIST, RESTART, REGISTRATION),
    "lb-server-port": Flag(VALUE, RESTART, variable="K3S_LB_SERVER_PORT"),
    "log": Flag(VALUE, RESTART, short="l"),
    "no-deploy": Flag(VALUE, RESTART, removal=Removal((1, 26), "use --disable")),
    "no-flannel": Flag(SWITCH, RESTART, removal=Removal((1, 26), _WITHOUT_FLANNEL)),
    "node-external-dns": Flag(LIST, RESTART),
    "node-external-ip": Flag(ADDRESSES, RESTART),
    "node-internal-dns": Flag(LIST, RESTART),
    "node-ip": Flag(ADDRESSES, RESTART, short="i"),
    "node-label": Flag(LIST, RESTART),
    "node-name": Flag(VALUE, BACKUP, variable="K3S_NODE_NAME", consequence=_NEW_NODE),
    "node-taint": Flag(LIST, RESTART, REGISTRATION),
    "nonroot-devices": Flag(SWITCH, RESTART),
    "pause-image": Flag(VALUE, RESTART),
    "prefer-bundled-bin": Flag(SWITCH, RESTART),
    "private-registry": Flag(VALUE, RESTART),
    "protect-kernel-defaults": Flag(SWITCH, RESTART),
    "resolv-conf": Flag(VALUE, RESTART, variable="K3S_RESOLV_CONF"),
    "rootless": Flag(SWITCH, RESTART),
    "secrets-encryption": Flag(SWITCH, PROCEDURE, PERMANENT, consequence=_ENCRYPTION),
    "secrets-encryption-provider": Flag(VALUE, RESTART, PERMANENT, default="aescbc"),
    "selinux": Flag(SWITCH, RESTART, variable="K3S_SELINUX"),
    "server": Flag(VALUE, RESTART, short="s", variable="K3S_URL"),
    "service-cidr": Flag(ADDRESSES, REFUSAL, CREATION, default="10.43.0.0/16"),
    "service-node-port-range": Flag(VALUE, RESTART_ALL, SHARED, default="30000-32767"),
    "servicelb-namespace": Flag(VALUE, RESTART, SHARED, default="kube-system"),
    "snapshotter": Flag(VALUE, RESTART, consequence=_NEW_CONTAINERS),
    "supervisor-metrics": Flag(SWITCH, RESTART_ALL, SHARED),
    "supervisor-port": Flag(VALUE, RESTART_ALL, variable="K3S_SUPERVISOR_PORT"),
    "system-default-registry": Flag(VALUE, RESTART_ALL, SHARED, variable="K3S_SYSTEM_DEFAULT_REGISTRY"),
    "tls-san": Flag(LIST, RESTART, SHARED),
    "tls-san-security": Flag(SWITCH, RESTART, SHARED, default="true"),
    "token": Flag(VALUE, RESTART, short="t", variable="K3S_TOKEN", is_secret=True),
    "token-file": Flag(VALUE, RESTART, variable="K3S_TOKEN_FILE"),
    "v": Flag(VALUE, RESTART),
    "vmodule": Flag(VALUE, RESTART),
    "vpn-auth": Flag(VALUE, RESTART, variable="K3S_VPN_AUTH", is_secret=True),
    "vpn-auth-file": Flag(VALUE, RESTART, variable="K3S_VPN_AUTH_FILE"),
    "with-node-id": Flag(SWITCH, BACKUP, consequence=_NEW_NODE),
    "write-kubeconfig": Flag(VALUE, RESTART, short="o", variable="K3S_KUBECONFIG_OUTPUT"),
    "write-kubeconfig-group": Flag(VALUE, RESTART, variable="K3S_KUBECONFIG_GROUP"),
    "write-kubeconfig-mode": Flag(VALUE, RESTART, variable="K3S_KUBECONFIG_MODE"),
    "write-kubeconfig-name": Flag(VALUE, RESTART, variable="K3S_KUBECONFIG_NAME"),
}
"""By name, or by `FLAG=OPTION` where an option of a component differs from the others."""

FLANNEL_VARIABLES = "K3S_FLANNEL_"
"""The prefix of the variables, such as K3S_FLANNEL_VXLAN_PORT, that k3s 1.37 has added without a flag.

Servers compare them, and pass them to the workers. Kairos treats each as a flag that has the variable's name.
"""

_OPTION_OF_ONE_MACHINE = re.compile(
    r"name|(.*-)?(address|hostname)|(listen|advertise|initial)-.*|(data|wal|cert)-dir|force-.*"
)
_FLAG_OF_ONE_MACHINE = re.compile(
    r"(.*-)?(address(es)?|device|dir|hostname|id|iface|interface|ips?)|(advertise|bind|listen|node)-.*"
)


def flag_of(name: str) -> Flag:
    """Return the row for a name such as `debug`, `--disable=traefik` or `--kubelet-arg=max-pods`.

    An unknown flag may come from a later k3s, which may compare it between servers, or pass it to the workers. So it
    belongs to the cluster, with all its values, unless its name says that it describes one machine.
    """
    name = name.removeprefix("--")
    flag, _, option = name.partition("=")
    if name in FLAGS:
        return FLAGS[name]
    if flag.startswith(FLANNEL_VARIABLES):
        return Flag(VALUE, RESTART_ALL, SHARED, variable=flag)
    if flag not in FLAGS and (not flag or _FLAG_OF_ONE_MACHINE.fullmatch(flag)):
        return Flag(LIST, RESTART, is_known=False)
    row = FLAGS.get(flag) or Flag(LIST, RESTART_ALL, SHARED, is_known=False)
    if flag.endswith("-arg") and _OPTION_OF_ONE_MACHINE.fullmatch(option):
        return replace(row, scope=None)
    return row


def flag_for_variable(variable: str) -> str:
    """Return the name of the flag that an environment variable stands for, or ""."""
    if variable.startswith(FLANNEL_VARIABLES):
        return variable
    return next((name for name, flag in FLAGS.items() if variable and flag.variable == variable), "")


def flags_of_kind(kind: Kind) -> frozenset[str]:
    """Return the names of the flags of one kind."""
    return frozenset(name for name, flag in FLAGS.items() if flag.kind is kind and "=" not in name)


def removed_flags(version: tuple[int, ...]) -> dict[str, str]:
    """Return the flags that a version of k3s no longer has, each with what to do instead."""
    removals = {name: flag.removal for name, flag in FLAGS.items() if flag.removal}
    return {name: removal.remedy for name, removal in removals.items() if removal.version <= version}
