"""The flags of the commands of k3s, and a parser that rejects the same arguments as k3s.

Source: k3s-io/k3s v1.36.3 to v1.38.0, pkg/cli/cmds. Hidden and deprecated flags are in the table too. Parsing is
that of urfave/cli over Go's flag package: one dash or two, `-f=v` or `-f v`, the first argument that is not a flag
ends the flags.

This package uses relative imports and the standard library only (`cryptography` apart), so that the fake
starts in a fraction of a second without the rest of Kairos.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from kairos_testing.k3s import running_version

TABLE = """
config,c                           value   K3S_CONFIG_FILE             both
debug                              switch  K3S_DEBUG                   both
v                                  int     -                           both
vmodule                            value   -                           both
log,l                              value   -                           both
alsologtostderr                    switch  -                           both
token,t                            value   K3S_TOKEN                   both
token-file                         value   K3S_TOKEN_FILE              both
server,s                           value   K3S_URL                     both
data-dir,d                         value   K3S_DATA_DIR                both
bind-address                       value   -                           both
node-name                          value   K3S_NODE_NAME               both
with-node-id                       switch  -                           both
node-label                         list    -                           both
node-taint                         list    -                           both
image-credential-provider-bin-dir  value   -                           both
image-credential-provider-config   value   -                           both
selinux                            switch  K3S_SELINUX                 both
lb-server-port                     int     K3S_LB_SERVER_PORT          both
protect-kernel-defaults            switch  -                           both
container-runtime-endpoint         value   -                           both
default-runtime                    value   -                           both
image-service-endpoint             value   -                           both
pause-image                        value   -                           both
snapshotter                        value   -                           both
private-registry                   value   -                           both
airgap-extra-registry              list    -                           both
disable-default-registry-endpoint  switch  -                           both
nonroot-devices                    switch  -                           both
node-ip,i                          list    -                           both
node-external-ip                   list    -                           both
node-internal-dns                  list    -                           both
node-external-dns                  list    -                           both
resolv-conf                        value   K3S_RESOLV_CONF             both
flannel-iface                      value   -                           both
flannel-conf                       value   -                           both
flannel-cni-conf                   value   -                           both
vpn-auth                           value   K3S_VPN_AUTH                both
vpn-auth-file                      value   K3S_VPN_AUTH_FILE           both
kubelet-arg                        list    -                           both
kube-proxy-arg                     list    -                           both
enable-pprof                       switch  -                           both
rootless                           switch  -                           both
prefer-bundled-bin                 switch  -                           both
docker                             switch  -                           both    -1.39.0
apiserver-lb-policy                value   -                           both    1.37.3-
disable-apiserver-lb               switch  -                           agent
https-listen-port                  int     -                           server
supervisor-port                    int     K3S_SUPERVISOR_PORT         server
apiserver-port                     int     K3S_APISERVER_PORT          server
apiserver-bind-address             value   K3S_APISERVER_BIND_ADDRESS  server
advertise-address                  value   -                           server
advertise-port                     int     -                           server
tls-san                            list    -                           server
tls-san-security                   switch  -                           server
cluster-cidr                       list    -                           server
service-cidr                       list    -                           server
service-node-port-range            value   -                           server
cluster-dns                        list    -                           server
cluster-domain                     value   -                           server
flannel-backend                    value   -                           server
flannel-ipv6-masq                  switch  -                           server
flannel-external-ip                switch  -                           server
egress-selector-mode               value   -                           server
servicelb-namespace                value   -                           server
write-kubeconfig,o                 value   K3S_KUBECONFIG_OUTPUT       server
write-kubeconfig-mode              value   K3S_KUBECONFIG_MODE         server
write-kubeconfig-group             value   K3S_KUBECONFIG_GROUP        server
write-kubeconfig-name              value   K3S_KUBECONFIG_NAME         server
helm-controller-arg                list    -                           server
helm-job-image                     value   -                           server
agent-token                        value   K3S_AGENT_TOKEN             server
agent-token-file                   value   K3S_AGENT_TOKEN_FILE        server
cluster-init                       switch  K3S_CLUSTER_INIT            server
cluster-reset                      switch  K3S_CLUSTER_RESET           server
cluster-reset-restore-path         value   -                           server
kube-apiserver-arg                 list    -                           server
etcd-arg                           list    -                           server
kube-controller-manager-arg        list    -                           server
kube-scheduler-arg                 list    -                           server
kube-cloud-controller-manager-arg  list    -                           server
kube-controller-arg                list    -                           server
kube-cloud-controller-arg          list    -                           server
datastore-endpoint                 value   K3S_DATASTORE_ENDPOINT      server
datastore-cafile                   value   K3S_DATASTORE_CAFILE        server
datastore-certfile                 value   K3S_DATASTORE_CERTFILE      server
datastore-keyfile                  value   K3S_DATASTORE_KEYFILE       server
kine-tls                           switch  -                           server
etcd-expose-metrics                switch  -                           server
etcd-disable-snapshots             switch  -                           server
etcd-snapshot-name                 value   -                           server
etcd-snapshot-schedule-cron        value   -                           server
etcd-snapshot-retention            int     -                           server
etcd-snapshot-reconcile-interval   value   -                           server
etcd-snapshot-restrictions         list    -                           server  1.37.2-
etcd-snapshot-dir                  value   -                           server
etcd-snapshot-compress             switch  -                           server
etcd-s3                            switch  -                           server
etcd-s3-endpoint                   value   -                           server
etcd-s3-endpoint-ca                value   -                           server
etcd-s3-skip-ssl-verify            switch  -                           server
etcd-s3-access-key                 value   AWS_ACCESS_KEY_ID           server
etcd-s3-secret-key                 value   AWS_SECRET_ACCESS_KEY       server
etcd-s3-session-token              value   AWS_SESSION_TOKEN           server
etcd-s3-bucket                     value   -                           server
etcd-s3-bucket-lookup-type         value   -                           server
etcd-s3-retention                  int     -                           server
etcd-s3-region                     value   -                           server
etcd-s3-folder                     value   -                           server
etcd-s3-proxy                      value   -                           server
etcd-s3-config-secret              value   -                           server
etcd-s3-insecure                   switch  -                           server
etcd-s3-timeout                    value   -                           server
default-local-storage-path         value   -                           server
disable                            list    -                           server
disable-scheduler                  switch  -                           server
disable-cloud-controller           switch  -                           server
disable-kube-proxy                 switch  -                           server
disable-network-policy             switch  -                           server
disable-helm-controller            switch  -                           server
disable-apiserver                  switch  -                           server
disable-controller-manager         switch  -                           server
disable-etcd                       switch  -                           server
disable-agent                      switch  -                           server
embedded-registry                  switch  -                           server
supervisor-metrics                 switch  -                           server
system-default-registry            value   K3S_SYSTEM_DEFAULT_REGISTRY server
secrets-encryption                 switch  -                           server
secrets-encryption-provider        value   -                           server
kubeconfig                         value   KUBECONFIG                  rotate
data-dir,d                         value   K3S_DATA_DIR                rotate
server,s                           value   K3S_URL                     rotate
token,t                            value   K3S_TOKEN                   rotate
new-token                          value   -                           rotate
data-dir,d                         value   K3S_DATA_DIR                encrypt
server,s                           value   K3S_URL                     encrypt
token,t                            value   K3S_TOKEN                   encrypt
config,c                           value   K3S_CONFIG_FILE             snapshot
debug                              switch  K3S_DEBUG                   snapshot
log,l                              value   -                           snapshot
alsologtostderr                    switch  -                           snapshot
node-name                          value   K3S_NODE_NAME               snapshot
data-dir,d                         value   K3S_DATA_DIR                snapshot
etcd-token,t                       value   -                           snapshot
etcd-server,s                      value   -                           snapshot
dir,etcd-snapshot-dir              value   -                           snapshot
name                               value   -                           snapshot
s3,etcd-s3                         switch  -                           snapshot
"""
"""The names, the kind, the variable and the command of each flag. Then FIRST-END, if not all releases have it."""


class UsageError(Exception):
    """An invalid command line, with the message of k3s."""


@dataclass(frozen=True, slots=True)
class Flag:
    """A k3s flag. `kind` is "switch", "value", "int" or "list". A repeated list flag accumulates its values.

    The releases from `first` on have it, up to the one before `end`.
    """

    name: str
    short: str
    kind: str
    variable: str
    first: tuple[int, ...] = ()
    end: tuple[int, ...] = ()


def _numbers(version: str) -> tuple[int, ...]:
    found = re.match(r"v?(\d+)\.(\d+)\.(\d+)", version)
    return tuple(map(int, found.groups())) if found else ()


def _flags(command: str) -> dict[str, Flag]:
    flags = {}
    for line in TABLE.strip().splitlines():
        names, kind, variable, where, *releases = line.split()
        first, _, end = "".join(releases).partition("-")
        name, _, short = names.partition(",")
        if where == command or (where == "both" and command in ("server", "agent")):
            flags[name] = Flag(name, short, kind, "" if variable == "-" else variable, _numbers(first), _numbers(end))
    return flags


FLAGS = {command: _flags(command) for command in ("server", "agent", "rotate", "encrypt", "snapshot")}
"""The flags of each command. `rotate` is `k3s token rotate`, `encrypt` is `secrets-encrypt`, and
`snapshot` has some of `etcd-snapshot save`."""


def flags_in(command: str, version: str) -> dict[str, Flag]:
    """Return the flags that a command has in a release. A fake without a version has all."""
    release = _numbers(version)
    return {
        name: flag
        for name, flag in FLAGS[command].items()
        if not release or (flag.first <= release and not (flag.end and flag.end <= release))
    }


_TRUE = ("1", "t", "T", "true", "TRUE", "True")
_FALSE = ("0", "f", "F", "false", "FALSE", "False")


class Options:
    """The flag values of one k3s command. As in k3s, the command line takes precedence over the environment."""

    def __init__(self, command: str, argv: Sequence[str], environment: Mapping[str, str]) -> None:
        """Parse the command line. Raises UsageError."""
        self._flags = flags_in(command, running_version())
        self._values: dict[str, list[str]] = {}
        for flag in self._flags.values():
            if flag.variable and environment.get(flag.variable):
                self._values[flag.name] = [_checked(flag, environment[flag.variable])]
        self._values.update(_parse(self._flags, argv))

    def value(self, name: str, default: str = "") -> str:
        """Return the value of a single-value flag. If the flag is repeated, the last value wins."""
        return self._values.get(name, [default])[-1]

    def values(self, name: str) -> list[str]:
        """Return all values of a list flag; commas separate values too."""
        return [part for value in self._values.get(name, []) for part in value.split(",") if part]

    def is_set(self, name: str) -> bool:
        return self.value(name) in _TRUE

    def adopt(self, settings: Mapping[str, str]) -> None:
        """Add settings that come from a server, under the names of its flags."""
        self._values |= {name: [value] for name, value in settings.items()}

    def component(self, flag: str, key: str, default: str) -> str:
        """Return the last `value` of `--<flag> key=value`, for flags like --kubelet-arg."""
        pairs = [text.partition("=") for text in self._values.get(flag, [])]
        return ([value for name, _, value in pairs if name == key] or [default])[-1]


def _parse(flags: Mapping[str, Flag], argv: Sequence[str]) -> dict[str, list[str]]:
    names = {name: flag for flag in flags.values() for name in (flag.name, flag.short) if name}
    values: dict[str, list[str]] = {}
    used = set()
    rest = list(argv)
    while rest and rest[0].startswith("-") and rest[0] not in ("-", "--"):
        text = rest.pop(0)
        name, equals, value = text.removeprefix("-").removeprefix("-").partition("=")
        flag = names.get(name)
        if flag is None:
            raise UsageError(f"flag provided but not defined: -{name}")
        if not equals and flag.kind == "switch":
            value = "true"
        elif not equals:
            if not rest:
                raise UsageError(f"flag needs an argument: -{name}")
            value = rest.pop(0)
        values.setdefault(flag.name, []).append(_checked(flag, value))
        used.add(name)
        if {flag.name, flag.short} <= used:
            raise UsageError(f"Cannot use two forms of the same flag: {flag.short} {flag.name}")
    return values


def _checked(flag: Flag, value: str) -> str:
    if flag.kind == "switch" and value not in (*_TRUE, *_FALSE):
        raise UsageError(f'invalid boolean value "{value}" for -{flag.name}: parse error')
    if flag.kind == "int" and not value.lstrip("-").isdecimal():
        raise UsageError(f'invalid value "{value}" for flag -{flag.name}: parse error')
    return value
