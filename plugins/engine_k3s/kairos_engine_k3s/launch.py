"""Builds the k3s arguments, environment and files from this node's desired Kubernetes configuration. No I/O.

A test compares the output with a saved copy (a golden file).

Design decisions:

- `--node-name` is always set and `--with-node-id` never: the plan's name is stable and unique in the network,
  so Kubernetes uses the name that the administrator knows, and a re-imaged node keeps its name.
- `--node-ip` is always set if the networks know it, so that an elastic IP never becomes a node's address.
- `--advertise-address` is set only with `--node-external-ip`, which k3s would otherwise make the endpoint of the API.
  The firewall closes that address, and other sites cannot reach it.
- `--alsologtostderr` is set only with `--log`. It is not worth a restart, so a running k3s gets it at its next start.
- No secret is in argv: the join token, the datastore and secrets in the user's arguments go in the environment file.
- `--cluster-init` is only for `master/clusterinit`: a single `master` uses SQLite, k3s' default.
- Once another master is up, `--server` replaces `--cluster-init`: k3s removes the data of a server whose node was
  deleted, and would then create an empty cluster of the same name (k3s#13623). With its data, k3s needs neither flag.
- k3s does not read `KAIROS_INTERFACE`; the variable forces a restart when the network interface is recreated.
  Flannel's tunnel and the pod routes are lost with the old interface, and k3s creates them only at startup.
- Workers join with an agent token (the servers' `K3S_AGENT_TOKEN`), which cannot join a server. Every k3s with etcd
  supports it, and it is known before the first start; bootstrap tokens came in February 2023 and need a running API
  server. All servers must have the same agent token. They read it at startup, and a change does not restart them.
- Servers with an external datastore get neither `--cluster-init` nor `--server`, and only the token's password.
- A joining node gets the full token, with K10 and the hash of the cluster's certificate authority (CA), so k3s never
  sends it to another cluster. The hash does not depend on an address, so it also works through the VPN and an elastic
  IP. The first master gets only the password: there is no CA at its first start, and later the CA is on its disk.
- A network plugin's file in `server/manifests` is emptied when it is no longer needed. If it were deleted, k3s would
  keep its objects.
- The modification time of `server/cred/passwd` is set to 0 before each start. k3s exits if that file is newer than its
  copy in the datastore and differs from it, as after a change of the workers' token.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from types import MappingProxyType

from kairos_core import API_PORT, EngineError, NodePlan, Role, SecretStr, ServiceSettings
from kairos_engine_k3s.arguments import (
    SECRET,
    as_in_config,
    component_value,
    merge_arguments,
    parse_arguments,
    take_secrets,
    without_overridden,
)
from kairos_engine_k3s.dual_stack import node_addresses
from kairos_engine_k3s.manifests import manifest_files
from kairos_engine_k3s.settings import AgentSettings, ServerSettings
from kairos_engine_k3s.tokens import password
from kairos_sdk.engine.leader_election import CONTROLLER_LEASE
from kairos_sdk.service.arguments import Argument, argument_value
from kairos_sdk.service.definition import File, Home, Service
from kairos_sdk.service.installed_files import Disk

AGENT_TOKEN = "K3S_AGENT_TOKEN"  # noqa: S105 - the name of a variable
DATA_DIRECTORY = "/var/lib/rancher/k3s"
IMPORTS = "agent/images"
"""The subdirectory of the data directory from which k3s imports archives of images."""
LAST_IMPORT = f"{IMPORTS}/zz-kairos.txt"
"""An empty list of images, whose name sorts last. k3s starts its kubelet when it begins with its last file there."""

IMPORT_CACHE = f"{IMPORTS}/.cache.json"
"""The file in the data directory in which k3s lists the archives of images that it has imported."""
ETCD_PORT = 2379
KUBECONFIG = "/etc/rancher/k3s/k3s.yaml"
_INITIALISES = "--cluster-init"
_LEASE = tuple(Argument("kube-controller-manager-arg", f"{name}={value}") for name, value in CONTROLLER_LEASE.items())
_LONGEST_NAME = 253
_NAME = re.compile(r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*")
HOME = Home(state="/var/lib/kairos/engine_k3s", settings="/etc/rancher/k3s")

HAS_DATA = f"{HOME.state}/has-data"
"""Exists once this server has had a datastore. If that is lost, the init system must not start an empty cluster."""

MEMORY = f"{HOME.state}/tokens.json"
"""The file that stores the last known join tokens, to distinguish a newer token from an older one."""

ARGUMENTS = f"{HOME.state}/server-arguments.json"
"""The file that stores a server's arguments, for snapshots in a process that has applied no plan."""

USERS_FLAGS = f"{HOME.state}/users-flags.json"
"""The file that stores `Launch.users_flags`, if there are any. A hand-back keeps these, but no computed ones."""

VERSION_SETTING = f"{HOME.state}/version-setting"
"""The value of `k3s.install.version` that was last applied. It shows whether the operator has changed the setting."""

NEVER_READY = f"{HOME.state}/never-ready"
"""Exists from the installation until k3s is ready for the first time. Only then can a setting change its version."""

ADOPTION_BACKUP = "before-kairos-"
"""How the backup of `kairos deploy --adopt` is named in the data directory. The time follows."""

ISOLATED_LOG = f"{HOME.state}/datastore.log"
"""The log of the last k3s that ran outside the service, for a final snapshot, a restore or a conversion."""


@dataclass(frozen=True, slots=True)
class Launch:
    """How k3s is started on this machine. `arguments` begin with server or agent, without the binary's path.

    `passing` names the arguments and variables that k3s needs only to join: changing them does not restart k3s. Nor
    does replacing `--cluster-init` with `rejoins` on the first master. `configured` are the flags from k3s' own config
    file, including secrets. `endpoint` is the control plane's elastic IP, if any. `of_masters` are the `k3s.args` in a
    worker's configuration. `node_networks` contain the other nodes. `replaces_env` is the setting `replace_env`.
    `inherited` are the arguments, including secrets, that come from the cluster and not from this machine's settings.
    k3s reads the `registry_files` when it starts. `mounts` is as in `Service`. `users_flags` are those from
    the settings, without secrets. `config_keys` are the keys of the config file, as it spells them.
    `adds_agent_token` is True if a server's token for workers is from Kairos, and not from the user.
    """

    service: str
    arguments: tuple[str, ...]
    environment: Mapping[str, SecretStr]
    manifests: tuple[File, ...] = ()
    passing: frozenset[str] = frozenset()
    rejoins: str = ""
    configured: tuple[str, ...] = field(default=(), repr=False)
    endpoint: str = ""
    of_masters: tuple[str, ...] = field(default=(), repr=False)
    node_networks: tuple[str, ...] = ()
    replaces_env: bool = False
    inherited: tuple[str, ...] = field(default=(), repr=False)
    registry_files: tuple[File, ...] = ()
    mounts: str = ""
    users_flags: tuple[str, ...] = field(default=(), repr=False, compare=False)
    config_keys: frozenset[str] = frozenset()
    adds_agent_token: bool = False

    @property
    def effective(self) -> tuple[str, ...]:
        """All flags that k3s uses: first those from its config file, then the arguments. Later flags win."""
        return (*self.configured, *self.arguments)

    @property
    def is_server(self) -> bool:
        return self.service == "k3s"

    @property
    def has_external_database(self) -> bool:
        return bool(argument_value(self.effective, "datastore-endpoint") or self._variable("K3S_DATASTORE_ENDPOINT"))

    @property
    def has_etcd(self) -> bool:
        """Whether this is a server with embedded etcd."""
        joins = self.is_on("cluster-init") or argument_value(self.effective, "server") is not None
        return self.is_server and joins and not self.has_external_database

    @property
    def api_port(self) -> int:
        """The port where kubelets and other clients reach the Kubernetes API of this server."""
        return self.port_of("https-listen-port", API_PORT)

    @property
    def port(self) -> int:
        """The port where other nodes join this server; k3s serves the Kubernetes API on the same port."""
        return self.port_of("supervisor-port", self.api_port)

    @property
    def runs_node(self) -> bool:
        """True if pods can run on this machine. A master started with `--disable-agent` has no kubelet."""
        return not self.is_on("disable-agent")

    @property
    def has_custom_cni(self) -> bool:
        """True if flannel is turned off, so that the user installs a pod network."""
        flags = replace(self, configured=(*self.of_masters, *self.configured))
        return argument_value(flags.effective, "flannel-backend") == "none" or flags.is_on("no-flannel")

    @property
    def secrets(self) -> list[str]:
        """The secrets to hide in the k3s log. The address of the server that this node joins is not hidden."""
        configured = [argument_value(self.configured, name) for name in SECRET]
        given = [secret.get_secret_value() for name, secret in self.environment.items() if name != "K3S_URL"]
        return [*given, *filter(None, configured)]

    @property
    def definition(self) -> Service:
        has_data = self.is_server and not self.has_external_database
        is_in_vpn = "KAIROS_INTERFACE" in self.environment
        return Service(
            self.service,
            as_in_config(self.arguments, self.config_keys),
            self.environment,
            title=f"Lightweight Kubernetes ({self.arguments[0]})",
            documentation="https://k3s.io",
            block="k3s" if self.is_server else "k3s-agent",
            notifies=self.is_server,
            no_proxy=None if self.replaces_env else self._no_proxy,
            guard=(HAS_DATA, f"{self.data_directory}/server/db") if has_data else None,
            backdated=self.passwords if self.is_server else "",
            needs_home=True,  # as in k3s' own unit, so that S3 snapshots find /root/.aws
            mounts=self.mounts,
            interface=(argument_value(self.effective, "flannel-iface") or "") if is_in_vpn else "",
            # A server copies its proxy into each Job for Helm. Source: k3s-io/helm-controller, `setProxyEnv`.
            login_prefix="CONTAINERD_" if self.is_server else "",
        )

    @property
    def passwords(self) -> str:
        """The file with a server's join passwords. Set its time to 0 before each start.

        k3s rewrites it from the environment, but not its copy in the datastore, and exits at the next start if the file
        differs and is newer. An older one is replaced. Source: k3s-io/k3s, pkg/cluster/bootstrap.go.
        """
        return f"{self.data_directory}/server/cred/passwd"

    @property
    def _no_proxy(self) -> tuple[str, ...]:
        ranges = ",".join(self.of_cluster(flag) for flag in ("cluster-cidr", "service-cidr")).split(",")
        domain = self.of_cluster("cluster-domain")
        return tuple(filter(None, (*self.node_networks, *ranges, domain and f".{domain}")))

    def of_cluster(self, flag: str) -> str:
        """Return the comma-separated values of a k3s server flag. A worker takes the values from `k3s.args`."""
        return _values(self.effective if self.is_server else self.of_masters, flag)

    @property
    def master(self) -> Launch:
        """The flags of the masters, as far as this node knows them. A worker takes them from `k3s.args`."""
        return self if self.is_server else Launch("k3s", ("server", *self.of_masters), {})

    @property
    def lasting(self) -> Service:
        """The part of the k3s service definition whose change requires a restart. Join settings are left out."""
        return replace(
            self.definition,
            guard=None,
            backdated="",
            mounts="",
            arguments=tuple(
                _INITIALISES if text == self.rejoins else text
                for text in self.arguments
                if self.passing.isdisjoint((text, text.partition("=")[0]))
            ),
            environment={name: value for name, value in self.environment.items() if name not in self.passing},
        )

    @property
    def data_directory(self) -> str:
        return argument_value(self.effective, "data-dir") or self._variable("K3S_DATA_DIR") or DATA_DIRECTORY

    @property
    def needed_directories(self) -> tuple[str, ...]:
        """The directories without whose disks k3s must not start. Snapshots and images may be on a NAS that is off."""
        top = self.data_directory
        volumes = self.of_cluster("default-local-storage-path") or f"{top}/storage"
        kubelet = component_value(self.effective, "kubelet-arg", "root-dir") or "/var/lib/kubelet"
        database = (f"{top}/server/{name}" for name in ("db/etcd", "tls", "cred") if self.is_server)
        return (top, f"{top}/agent/containerd", kubelet, volumes, *database)

    @property
    def kubeconfig(self) -> str:
        given = argument_value(self.effective, "write-kubeconfig") or self._variable("K3S_KUBECONFIG_OUTPUT")
        return given or KUBECONFIG

    @property
    def agent_token_file(self) -> str:
        """The file from which a server reads the workers' token, or ""."""
        return argument_value(self.effective, "agent-token-file") or self._variable("K3S_AGENT_TOKEN_FILE")

    @property
    def health_port(self) -> int:
        """The port on loopback where the kubelet answers /healthz. Source: KubeletConfiguration v1beta1."""
        port = component_value(self.effective, "kubelet-arg", "healthz-port") or "10248"
        return int(port) if port.isdecimal() else 10248

    @property
    def etcd_port(self) -> int:
        """The port on loopback where etcd answers its clients."""
        urls = component_value(self.effective, "etcd-arg", "listen-client-urls") or ""
        found = re.search(r"//127\.0\.0\.1:(\d+)", urls)
        return int(found[1]) if found else ETCD_PORT

    def is_on(self, switch: str) -> bool:
        """Return True if a boolean flag is enabled."""
        given = [text for text in self.effective if text.partition("=")[0] == f"--{switch}"]
        return bool(given) and given[-1] in (f"--{switch}", f"--{switch}=true")

    def port_of(self, flag: str, usual: int) -> int:
        """Return the port that a flag sets. If the flag is missing or 0, return the default (`usual`), as k3s does."""
        text = argument_value(self.effective, flag) or ""
        return (int(text) if text.isdecimal() else 0) or usual

    def _variable(self, name: str) -> str:
        return self.environment[name].get_secret_value() if name in self.environment else ""


def launch_of(
    plan: NodePlan,
    server: ServerSettings,
    agent: AgentSettings,
    configured: Sequence[Argument] = (),
    *,
    ipv6: str | None = None,
) -> Launch:
    """Build the k3s command line, environment and files for this node. Raises EngineError.

    The inputs are the desired Kubernetes configuration, the flags from config.yaml, and the node's IPv6 address.
    """
    plan.check()
    ours = without_overridden(our_arguments(plan, server), configured)
    secrets = _datastore(plan)
    block = block_of(plan, server, agent)
    theirs, their_secrets = take_secrets(parse_arguments(block.args))
    if any("leader-elect" in str(argument) for argument in (*configured, *theirs)):
        ours = [argument for argument in ours if argument not in _LEASE]
    of_masters = tuple(map(str, parse_arguments(server.in_force.args)))
    if server.embedded_registry and server.enabled is not False:
        of_masters = ("--embedded-registry", *of_masters)
    pods = _values((*map(str, configured), *of_masters), "cluster-cidr")
    if plan.pod_ranges and not pods and all(each.name != "node-ip" for each in (*configured, *theirs)):
        pods = ",".join(plan.pod_ranges)
        of_masters = (*of_masters, f"--cluster-cidr={pods}")
    merged = theirs if block.replace_args else merge_arguments(_with_families(ours, theirs, ipv6, pods), theirs)
    if plan.role.is_master and not block.replace_args:
        merged = (*merged, *_advertised((*map(str, configured), *map(str, merged))))
    to_stderr = () if block.replace_args else _also_to_stderr((*configured, *merged))
    merged = (*merged, *to_stderr)
    environment = {} if block.replace_env else _join_environment(plan)
    environment |= {"KAIROS_INTERFACE": plan.attachment.made} if plan.attachment.made else {}
    variables = {name: secret.get_secret_value() for name, secret in block.env.items()}
    if not variables.get(AGENT_TOKEN):  # the settings of an adoption by 0.8.0 have an empty one
        variables.pop(AGENT_TOKEN, None)
    environment |= variables
    environment |= their_secrets if block.replace_args else secrets | their_secrets
    given = argument_value((*map(str, configured), *map(str, merged)), "agent-token-file")
    if given or "K3S_AGENT_TOKEN_FILE" in environment:
        environment.pop(AGENT_TOKEN, None)  # k3s uses the token in the file, so workers must not get ours
    is_users = AGENT_TOKEN in variables | their_secrets or any(each.name == "agent-token" for each in configured)
    lease = {str(argument) for argument in ours if argument in _LEASE}  # an upgrade must not restart every master
    users_server = [f"--server={block.env['K3S_URL'].get_secret_value()}"] if "K3S_URL" in block.env else []
    launch = Launch(
        service="k3s" if plan.role.is_master else "k3s-agent",
        arguments=("server" if plan.role.is_master else "agent", *map(str, merged)),
        environment=MappingProxyType({name: SecretStr(environment[name]) for name in sorted(environment)}),
        passing=_passing(plan, {str(argument) for argument in merged}, environment) | lease | set(map(str, to_stderr)),
        rejoins=f"--server={plan.rejoin}" if plan.rejoin else "",
        configured=tuple(map(str, configured)),
        endpoint=plan.attachment.endpoint or "",
        of_masters=() if plan.role.is_master else of_masters,
        replaces_env=block.replace_env,
        adds_agent_token=AGENT_TOKEN in environment and not is_users,
        users_flags=(*map(str, theirs), *users_server),
    )
    _check_name(launch)
    _check_join(plan, launch)
    return replace(launch, manifests=manifest_files(plan, launch.data_directory, launch.api_port, launch.kubeconfig))


def launch_on(disk: Disk) -> Launch | None:
    """Load k3s' start configuration from disk, for status checks. Return None if k3s never ran. Raises EngineError."""
    state = disk.state()
    if not state.service:
        return None
    arguments = ["server" if state.kubeconfig else "agent", f"--data-dir={state.data_directory}"]
    arguments += [f"--write-kubeconfig={state.kubeconfig}"] if state.kubeconfig else []
    arguments += [f"--kubelet-arg=healthz-port={state.health_port}"] if state.health_port else []
    definitions = [disk.read(name) or "" for name in state.files if not name.endswith(".env")]
    arguments += ["--disable-agent"] if any("--disable-agent" in text for text in definitions) else []
    environment = {name: SecretStr(value) for name, value in disk.environment().items()}
    return Launch(state.service, tuple(arguments), MappingProxyType(environment))


def block_of(plan: NodePlan, server: ServerSettings, agent: AgentSettings) -> ServiceSettings:
    """Return the user's settings for the node's role, or empty settings if that configuration section is disabled."""
    return server.in_force if plan.role.is_master else agent.in_force


def our_arguments(plan: NodePlan, server: ServerSettings) -> list[Argument]:
    """Return the k3s arguments that Kairos generates for this node, without the user's arguments."""
    return _server_arguments(plan, server) if plan.role.is_master else _node_arguments(plan)


def _with_families(ours: Sequence[Argument], theirs: Sequence[Argument], ipv6: str | None, pods: str) -> list[Argument]:
    """Add `--node-ip` with one address for each IP version that pods use, unless the user sets that flag."""
    is_ours = all(each.name != "node-ip" for each in theirs)
    return [
        Argument(each.name, node_addresses(each.value or "", ipv6, pods))
        if is_ours and each.name == "node-ip"
        else each
        for each in ours
    ]


def _advertised(flags: Sequence[str]) -> tuple[Argument, ...]:
    """Return the flag that keeps a server's API at the node's own address, if the other flags would move it."""
    address = _values(flags, "node-ip").partition(",")[0]
    is_moved = _values(flags, "node-external-ip") and not argument_value(flags, "advertise-address")
    return (Argument("advertise-address", address),) if address and is_moved else ()


def _also_to_stderr(flags: Sequence[Argument]) -> tuple[Argument, ...]:
    """Return the flag that keeps the service's log, from which the status has its reasons, if k3s logs to a file."""
    is_needed = argument_value(tuple(map(str, flags)), "log") and all(each.name != "alsologtostderr" for each in flags)
    return (Argument("alsologtostderr"),) if is_needed else ()


def _values(arguments: Sequence[str], flag: str) -> str:
    """Return all values of a flag, joined by commas, because k3s combines the CIDRs of a repeated flag."""
    return ",".join(text.partition("=")[2] for text in arguments if text.startswith(f"--{flag}="))


def _check_name(launch: Launch) -> None:
    """Reject a node name that is invalid in Kubernetes (RFC 1123); k3s converts it to lowercase first."""
    name = (argument_value(launch.effective, "node-name") or "").lower()
    if name and (len(name) > _LONGEST_NAME or not _NAME.fullmatch(name)):
        raise EngineError(
            f"{name!r} is not a valid node name: use letters, digits, - and ., with a letter or digit at both ends. "
            "Give the machine another host name, or set --node-name in k3s.args and k3s-agent.args."
        )


def _check_join(plan: NodePlan, launch: Launch) -> None:
    """Raise EngineError if this node must join a cluster, but has no server address or no join token.

    Both can come from a master or from the user's settings.
    """
    if plan.join is not None:
        return  # even if the user replaces our arguments or environment: that is deliberate
    server = argument_value(launch.effective, "server") or launch.environment.get("K3S_URL")
    tokens = (argument_value(launch.effective, name) for name in ("token-file", "token"))
    token = next(filter(None, tokens), None) or launch.environment.get("K3S_TOKEN")
    needs_server = plan.role is Role.WORKER or (plan.role is Role.HA and plan.datastore is None)
    if needs_server and not server:
        alternative = " or an external database" if plan.role is Role.HA else ""
        raise EngineError(
            f"a node with the role {plan.role} needs a server to join{alternative}; none is elected or configured. "
            "Wait for a master, or set K3S_URL in k3s-agent.env (a worker) or --server in k3s.args (a master)."
        )
    if (needs_server or (plan.role is Role.HA and plan.cluster_token is None)) and not token:
        raise EngineError(
            f"a node with the role {plan.role} needs the cluster's token; none was received or configured. Wait for a "
            "master, or set K3S_TOKEN in the env of k3s-agent (a worker) or k3s (a master)."
        )


def _node_arguments(plan: NodePlan) -> list[Argument]:
    place = plan.attachment
    found = (("node-name", plan.node_name), ("node-ip", place.node_ip), ("flannel-iface", place.interface))
    return [Argument(name, value) for name, value in found if value]


def _server_arguments(plan: NodePlan, server: ServerSettings) -> list[Argument]:
    names = (plan.attachment.endpoint, plan.attachment.node_ip, *plan.tls_names)
    arguments = _node_arguments(plan)
    arguments += [Argument("tls-san", name) for name in dict.fromkeys(names) if name]
    if server.embedded_registry and server.enabled is not False:
        arguments.append(Argument("embedded-registry"))
    if plan.role is not Role.MASTER:
        arguments += _LEASE
    if plan.datastore is None and plan.join is not None:
        arguments.append(Argument("server", plan.join.server))
    if plan.datastore is None and plan.role is Role.CLUSTER_INIT:
        arguments.append(Argument("server", plan.rejoin) if plan.rejoin else Argument("cluster-init"))
    return arguments


def _passing(plan: NodePlan, arguments: set[str], environment: Mapping[str, str]) -> frozenset[str]:
    """Return the names of the k3s flags and variables that are needed only to join a cluster.

    A flag or variable that the user overrides is left out.
    """
    ours = _join_environment(plan)
    variables = {name for name in ("K3S_TOKEN", AGENT_TOKEN) if name in ours and environment.get(name) == ours[name]}
    server = plan.join is not None and f"--server={plan.join.server}" in arguments
    return frozenset((*variables, *(["--server"] if server else [])))


def _datastore(plan: NodePlan) -> dict[str, str]:
    if plan.datastore is None or not plan.role.is_master:
        return {}
    return {"K3S_DATASTORE_ENDPOINT": plan.datastore.get_secret_value()}


def token_of(plan: NodePlan) -> str:
    """Return the join token in a node's desired Kubernetes configuration, or "" if there is no token."""
    token = plan.join.token if plan.join else plan.cluster_token
    return token.get_secret_value() if token else ""


def with_token(plan: NodePlan, token: str) -> NodePlan:
    """Return a copy of a node's desired Kubernetes configuration with a different join token."""
    if plan.join:
        return replace(plan, join=replace(plan.join, token=SecretStr(token)))
    return replace(plan, cluster_token=SecretStr(token))


def _join_environment(plan: NodePlan) -> dict[str, str]:
    token = token_of(plan)
    joins = (plan.join is not None or plan.rejoin is not None) and not _datastore(plan)
    environment = {}
    if token:
        environment["K3S_TOKEN"] = token if joins else password(token)
    if plan.role is Role.WORKER and plan.join:
        environment["K3S_URL"] = plan.join.server
    if plan.role.is_master and plan.worker_token:
        environment[AGENT_TOKEN] = password(plan.worker_token.get_secret_value())
    return environment
