"""Builds the k0s arguments, environment and files from this node's desired Kubernetes configuration. No I/O.

A test compares the output with a saved copy (a golden file).

Design decisions:

- A controller runs pods too (`--enable-worker --no-taints`), like a k3s server; otherwise a single master would run
  none.
- The kubelet gets the plan's name and address (`--hostname-override`, `--node-ip`): k0s has no flags of its own for
  them, and kube-router uses the node's address.
- The join token is rewritten to the address in the plan, which may not be the master that issued the token.
- A single master also uses etcd, so that more masters can join later; `--single` is never used.
- Masters with an external database join like all others: that is how k0s distributes the certificate authority.

kube-router's metrics move to port 9090, because k0s' default, 8080, is the port of Kairos' API.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from types import MappingProxyType
from typing import Any
from urllib.parse import urlsplit

import yaml

from kairos_core import EngineError, NodePlan, Role, SecretStr, ServiceSettings
from kairos_core.yaml.verbatim import as_go_reads, load_verbatim
from kairos_engine_k0s.arguments import KUBELET, TOKEN_VARIABLES, is_on, kubelet_value, merge_arguments, parse_arguments
from kairos_engine_k0s.configuration import Spec, cluster_config, spec_of
from kairos_engine_k0s.settings import ControllerSettings, WorkerSettings
from kairos_engine_k0s.tokens import announces_balancer, routed_ranges_in, token_for, with_host
from kairos_sdk.service.arguments import Argument, argument_value
from kairos_sdk.service.definition import File, Home, Service
from kairos_sdk.service.installed_files import Disk

HOME = Home(state="/var/lib/kairos/engine_k0s", settings="/etc/k0s")
CONTROLLER = f"{HOME.state}/controller.json"
"""A controller's node name, arguments and kind of storage, for a process that has applied no plan."""
WORKER_CONFIG = f"{HOME.state}/worker-config.json"
"""The keys of `k0s.config` that a worker fetches from the cluster when it starts. A change restarts the worker."""
DATA_DIRECTORY = "/var/lib/k0s"
CONFIG = "/etc/k0s/k0s.yaml"
TOKEN = "/etc/k0s/token"  # noqa: S105 - a path, not a secret
ADMIN = "pki/admin.conf"
"""The administrator's kubeconfig in k0s' data directory; its server is the API server's address on this machine."""
KUBELET_CONFIG = "kubelet.conf"
"""The kubelet's kubeconfig in k0s' data directory; it exists once the node has joined."""
STATIC_PODS = "/etc/k0s/static-pods"
"""Our directory for static pods; k0s' kubelet has none by default."""
STACK = "kairos"
"""Kairos' directory below `manifests`. When a file there is deleted, k0s deletes its objects from the cluster."""
_TOKEN_FILE = Argument("token-file", TOKEN)


@dataclass(frozen=True, slots=True)
class Launch:
    """How k0s is started on this machine. `arguments` begin with controller or worker, without the binary's path.

    k0s reads `configuration` at startup, `token` when it joins, and `manifests` continuously. On a worker, `spec` is
    the known part of the controllers' configuration. `is_first` marks a controller that has no join token from the plan
    or the user, and so creates the cluster. For `no_proxy` and `mounts`, see `Service`. `replaces_args` is the
    setting `replace_args`.
    """

    service: str
    arguments: tuple[str, ...]
    environment: Mapping[str, SecretStr]
    configuration: File | None = None
    token: File | None = None
    manifests: tuple[File, ...] = ()
    spec: Spec = field(default=Spec())
    is_first: bool = False
    no_proxy: tuple[str, ...] | None = ()
    replaces_args: bool = False
    mounts: str = ""

    @property
    def role(self) -> str:
        return self.arguments[0]

    @property
    def is_controller(self) -> bool:
        return self.role == "controller"

    @property
    def runs_pods(self) -> bool:
        return not self.is_controller or is_on(self.arguments, "enable-worker") or is_on(self.arguments, "single")

    @property
    def is_joinable(self) -> bool:
        """Whether other nodes may join; `--single` creates a one-node cluster without tokens."""
        return self.is_controller and not is_on(self.arguments, "single")

    @property
    def data_directory(self) -> str:
        return argument_value(self.arguments, "data-dir") or DATA_DIRECTORY

    @property
    def kubelet_directory(self) -> str:
        """The directory that k0s gives the kubelet. It has the kubelet's key."""
        return argument_value(self.arguments, "kubelet-root-dir") or f"{self.data_directory}/kubelet"

    @property
    def pods_directory(self) -> str:
        """The kubelet's directory for pods. Before k0s 1.32.1, only the kubelet's own flag could move that."""
        return kubelet_value(self.arguments, "root-dir") or self.kubelet_directory

    @property
    def needed_directories(self) -> tuple[str, ...]:
        """The directories without whose disks k0s must not start."""
        top = self.data_directory
        return (top, f"{top}/containerd", f"{top}/etcd", f"{top}/pki", self.kubelet_directory)

    @property
    def node_name(self) -> str | None:
        """The Kubernetes node name, or None if it defaults to the host name."""
        return kubelet_value(self.arguments, "hostname-override")

    @property
    def health_port(self) -> int:
        """The port on 127.0.0.1 where the kubelet answers /healthz. Source: KubeletConfiguration v1beta1."""
        port = kubelet_value(self.arguments, "healthz-port") or "10248"
        return int(port) if port.isdecimal() else 10248

    @property
    def definition(self) -> Service:

        return Service(
            self.service,
            self.arguments,
            self.environment,
            title=f"k0s ({self.role})",
            documentation="https://docs.k0sproject.io",
            block="k0s" if self.is_controller else "k0s-worker",
            no_proxy=self.no_proxy,
            mounts=self.mounts,
        )

    def with_token(self, token: str) -> Launch:
        """Return a copy of this k0s start configuration with a join token added."""
        return replace(self, arguments=(*self.arguments, f"--token-file={TOKEN}"), token=File(TOKEN, token))


def launch_of(
    plan: NodePlan,
    controller: ControllerSettings,
    worker: WorkerSettings,
    read: Callable[[str], str | None] = lambda path: None,
) -> Launch:
    """Build the k0s command line, environment and files for this node. Raises EngineError.

    The callback `read` loads k0s.yaml.
    """
    plan.check()
    block = block_of(plan, controller, worker)
    arguments = arguments_of(plan, block)
    ours = frozenset(arguments[1:]) - frozenset(map(str, parse_arguments(block.args)))
    token = _token(plan, block) if f"--token-file={TOKEN}" in ours else None
    joins = argument_value(arguments, "token-file") is not None
    _check_join(plan, joins=joins)
    is_ours = f"--config={CONFIG}" in ours
    configuration = File(CONFIG, cluster_config(plan, _given_config(block))) if is_ours else None
    if plan.role.is_master:
        text = configuration.content if configuration else read(argument_value(arguments, "config") or CONFIG)
        spec = spec_of(parsed_yaml(text or ""), arguments)
    else:
        spec = _spec_for_worker(plan, controller.in_force)
    launch = Launch(
        service=service_of(plan),
        arguments=arguments,
        environment=MappingProxyType({key: block.env[key] for key in sorted(block.env) if key not in TOKEN_VARIABLES}),
        configuration=configuration,
        token=token,
        spec=spec,
        is_first=plan.role.is_master and plan.join is None and not joins,
        no_proxy=None if block.replace_env else (*spec.pod_ranges, *spec.service_ranges),
        replaces_args=block.replace_args,
    )
    return replace(launch, manifests=_manifests(plan, launch))


def launch_on(disk: Disk) -> Launch | None:
    """Load k0s' start configuration from disk, for status checks. Return None if k0s never ran. Raises EngineError."""
    state = disk.state()
    if not state.service:
        return None
    arguments = [state.service.removeprefix("k0s"), f"--data-dir={state.data_directory}"]
    arguments += [f"--{KUBELET}=--healthz-port={state.health_port}"]
    arguments += ["--enable-worker"] if state.health_port else []
    environment = {name: SecretStr(value) for name, value in disk.environment().items()}
    token = disk.read(TOKEN)
    return Launch(
        state.service, tuple(arguments), MappingProxyType(environment), token=File(TOKEN, token) if token else None
    )


def block_of(plan: NodePlan, controller: ControllerSettings, worker: WorkerSettings) -> ServiceSettings:
    """Return the user's settings for the node's role, or empty settings if that configuration section is disabled."""
    return controller.in_force if plan.role.is_master else worker.in_force


def arguments_of(plan: NodePlan, block: ServiceSettings) -> tuple[str, ...]:
    """Return the k0s subcommand (controller or worker) and flags for this node. This needs no join token."""
    theirs = tuple(argument for argument in parse_arguments(block.args) if argument.name)
    merged = theirs if block.replace_args else merge_arguments(_arguments(plan, block), theirs)
    if _given_token(block) and not any(argument.name == _TOKEN_FILE.name for argument in merged):
        merged = (*merged, _TOKEN_FILE)  # even with replace_args, the user's token is passed in our file
    return (_role(plan), *map(str, merged))


def service_of(plan: NodePlan) -> str:

    return f"k0s{_role(plan)}"


def _role(plan: NodePlan) -> str:
    return "controller" if plan.role.is_master else "worker"


def _given_token(block: ServiceSettings) -> str | None:
    """Return the join token that the user set as a positional argument or an environment variable."""
    words = [argument.value for argument in parse_arguments(block.args) if not argument.name]
    variables = [block.env[name].get_secret_value() for name in TOKEN_VARIABLES if name in block.env]
    return next(filter(None, reversed((*variables, *words))), None)


def _arguments(plan: NodePlan, block: ServiceSettings) -> list[Argument]:
    arguments = []
    if plan.role.is_master:
        arguments += [Argument("config", CONFIG), Argument("enable-worker"), Argument("no-taints")]
    has_static_pods = plan.role.is_master and any(manifest.static_pod for manifest in plan.attachment.manifests)
    found = {
        "hostname-override": plan.node_name,
        "node-ip": plan.attachment.node_ip,
        "pod-manifest-path": STATIC_PODS if has_static_pods else None,
    }
    arguments.append(Argument(KUBELET, " ".join(f"--{name}={value}" for name, value in found.items() if value)))
    return [*arguments, _TOKEN_FILE] if plan.join or _given_token(block) else arguments


def _token(plan: NodePlan, block: ServiceSettings) -> File:
    """Return the join token file. It holds the user's token if one is set, otherwise the token from a master."""
    given = _given_token(block)
    if given or plan.join is None:
        return File(TOKEN, given or "")
    host = urlsplit(plan.join.server).hostname or ""
    token = token_for(_role(plan), plan.join.token)
    return File(TOKEN, with_host(token, host) if host else token)


def _check_join(plan: NodePlan, *, joins: bool) -> None:
    """Raise EngineError if this node must join a cluster but has no token, from a master or in the user's arguments."""
    # If the plan has a join, the token is missing only with replace_args, which is deliberate.
    if plan.role in (Role.WORKER, Role.HA) and plan.join is None and not joins:
        block = "k0s-worker" if plan.role is Role.WORKER else "k0s"
        raise EngineError(
            f"a node with the role {plan.role} needs a join token; none was received or configured. Wait for a "
            f"master, or set --token-file in the args of {block}."
        )


def parsed_yaml(text: str) -> object:
    """Return the content of a k0s.yaml, or None if it is not valid YAML."""
    try:
        return as_go_reads(load_verbatim(text))
    except yaml.YAMLError:
        return None  # k0s reports it


def _spec_for_worker(plan: NodePlan, block: ServiceSettings) -> Spec:
    """Return the k0s.yaml values that apply on a worker, with those that the masters have sent."""
    spec = spec_of(_given_config(block), tuple(map(str, parse_arguments(block.args))))
    if plan.join is None:
        return spec
    spec = replace(spec, has_balancer=announces_balancer(plan.join.token))
    sent = routed_ranges_in(plan.join.token)
    return spec if sent is None else replace(spec, routed_ranges=sent)


def _given_config(block: ServiceSettings) -> Mapping[str, Any]:
    return block.config if isinstance(block, ControllerSettings) else {}


def _manifests(plan: NodePlan, launch: Launch) -> tuple[File, ...]:
    """Convert the network plugins' manifests to files in the k0s manifest directory or the static pod directory."""
    data = launch.data_directory
    static_pods = kubelet_value(launch.arguments, "pod-manifest-path")
    files = []
    for manifest in plan.attachment.manifests if plan.role.is_master else ():
        if "/" in manifest.name or not manifest.name.endswith(".yaml"):
            raise EngineError(
                f"{manifest.name!r} is not a valid manifest name: k0s reads only *.yaml files, without "
                "subdirectories. Rename it in the network plugin that provides it."
            )
        if manifest.static_pod and not (launch.runs_pods and static_pods):
            raise EngineError(
                f"the manifest {manifest.name} is a static pod, and with the current k0s.args no kubelet runs it. Set "
                "kubevip.static_pod: false; kube-vip then runs as a DaemonSet."
            )
        directory = static_pods if manifest.static_pod else f"{data}/manifests/{STACK}"
        content = manifest.content_for(launch.spec.api_port, kubeconfig=f"{data}/{ADMIN}")
        files.append(File(f"{directory}/{manifest.name}", content))
    return tuple(files)
