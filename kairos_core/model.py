"""Value types that all layers of Kairos share. This module uses no clock, file or socket."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass, field
from enum import StrEnum
from functools import lru_cache
from ipaddress import ip_address
from typing import ClassVar, Self

from kairos_core.errors import EngineError
from kairos_core.settings import SecretStr

__all__ = ["READY_TIMEOUT", "Cause", "Command", "FindingKind", "Remedy"]  # `kairos_core` exports the other public names

API_PORT = 6443
"""The default port of the Kubernetes API, through which nodes join. An engine may use another."""

MASTERS_HOST = "masters.kairos"
"""The DNS name of a cluster's masters that are online, inside the VPN."""

READY_TIMEOUT = 600.0
"""Seconds that Kubernetes may take to become ready while its process runs. A Raspberry Pi can need over five minutes.
A higher value delays the rollback of a change with which Kubernetes hangs; a crash has shorter limits."""


_BASE58 = "123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz"
# libp2p: identity multihash (0x00, 36 bytes) of the protobuf {type: Ed25519 (1), data: 32 bytes}
_LIBP2P_PREFIX = bytes.fromhex("002408011220")


class Role(StrEnum):
    """The role of a node in the Kubernetes cluster. The values match upstream Kairos, so its files keep working."""

    MASTER = "master"  # the only server, or (forced) one that may initialise
    CLUSTER_INIT = "master/clusterinit"  # the first server of an HA control plane
    HA = "master/ha"  # an additional server of an HA control plane
    WORKER = "worker"
    NONE = "none"  # takes part in the network only

    @property
    def is_master(self) -> bool:
        return self.value.startswith("master")


@dataclass(frozen=True, slots=True, order=True)
class PeerId:
    """The Ed25519 public key of a node (32 bytes), written as libp2p writes it: `12D3KooW…`."""

    public_key: bytes

    def __post_init__(self) -> None:
        if len(self.public_key) != 32:
            raise ValueError(f"invalid peer id: a peer id has 32 bytes, not {len(self.public_key)}")

    def __hash__(self) -> int:  # bytes cache their hash; that of all fields would be computed each time
        return hash(self.public_key)

    @classmethod
    def parse(cls, text: str) -> PeerId:
        """Parse `12D3KooW…`. Raises ValueError for anything else."""
        return _parse_peer_id(text)

    @property
    def short(self) -> str:
        """The last eight characters of the peer id, for log lines and tables."""
        return str(self)[-8:]

    def __str__(self) -> str:
        return _format_peer_id(self.public_key)

    def __repr__(self) -> str:
        return f"PeerId({self})"


@lru_cache(maxsize=4096)
def _format_peer_id(public_key: bytes) -> str:
    raw = _LIBP2P_PREFIX + public_key
    number = int.from_bytes(raw)
    digits = ""
    while number:
        number, digit = divmod(number, 58)
        digits = _BASE58[digit] + digits
    return "1" * (len(raw) - len(raw.lstrip(b"\0"))) + digits


@lru_cache(maxsize=4096)
def _parse_peer_id(text: str) -> PeerId:
    number = 0
    if not text.startswith("1") or len(text) > 60:
        raise ValueError(f"{text[:60]!r} is not a peer id: it should look like 12D3KooW…")
    for letter in text:
        digit = _BASE58.find(letter)
        if digit < 0:
            raise ValueError(f"{text!r} is not a peer id: {letter!r} is not a base58 character")
        number = number * 58 + digit
    raw = number.to_bytes(64).lstrip(b"\0")
    peer = PeerId(raw[-32:]) if len(raw) == 37 else None
    if peer is None or str(peer) != text:
        raise ValueError(f"{text!r} is not the peer id of an Ed25519 key")
    return peer


DETOURS = "127.77."
"""The prefix of all relayed addresses: 127.77.0.0/16."""


@dataclass(frozen=True, slots=True, order=True)
class Address:
    """A peer's address: an IP address (or a host name, for a configured peer) and one port for both UDP and TCP."""

    host: str
    port: int

    @classmethod
    def parse(cls, text: str) -> Address:
        """Read `10.0.0.1:7373`, `[fe80::1%eth0]:7373` or `edge.example:7373`. Raises ValueError."""
        host, _, port = text.rpartition(":")
        bracketed = host.startswith("[") and host.endswith("]")
        host = host[1:-1] if bracketed else host
        if not host or (":" in host and not bracketed) or not port.isdecimal() or not 0 < int(port) < 65536:
            raise ValueError(f"{text!r} is not an address: write HOST:PORT, or [IPV6]:PORT")
        return cls(host, int(port))

    @property
    def is_ipv6(self) -> bool:
        return ":" in self.host

    @property
    def is_detour(self) -> bool:
        """True if this is a local address that forwards to a peer through a relay. Other machines cannot use it."""
        return self.host.startswith(DETOURS)

    @property
    def is_loopback(self) -> bool:
        try:
            return ip_address(self.host.partition("%")[0]).is_loopback
        except ValueError:
            return self.host == "localhost"

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if self.is_ipv6 else f"{self.host}:{self.port}"


@dataclass(frozen=True, slots=True)
class Manifest:
    """A Kubernetes manifest that a network plugin needs: a file name and its YAML.

    A `static_pod` does not go to the API server: the kubelet of each master runs it by itself.

    Only the engine knows the API server's port and the path of the administrator's kubeconfig. So `content` is written
    for the defaults, and a manifest that names either has a `template` too: the same text with the placeholders `PORT`
    and `KUBECONFIG`.
    """

    PORT: ClassVar[str] = "%{API_PORT}%"
    KUBECONFIG: ClassVar[str] = "%{KUBECONFIG}%"
    DEFAULT_KUBECONFIG: ClassVar[str] = "/etc/rancher/k3s/k3s.yaml"

    name: str
    content: str = field(repr=False)  # long, and it may hold a password (of a BGP peer)
    static_pod: bool = False
    template: str = field(default="", repr=False)

    def content_for(self, port: int, *, kubeconfig: str = DEFAULT_KUBECONFIG) -> str:
        """Return the manifest's YAML for the given API server port. `kubeconfig` is a master's admin kubeconfig."""
        if not self.template:
            return self.content
        return self.template.replace(self.PORT, str(port)).replace(self.KUBECONFIG, kubeconfig)


@dataclass(frozen=True, slots=True)
class Attachment:
    """The interface and addresses that a network plugin gives this node. The engine gets no other network data.

    Kubernetes binds to `interface` and `node_ip`. `endpoint` is the host of the control plane (an elastic IP), or None
    for the master's own address. `manifests` are deployed on masters.

    `made` distinguishes the interface from an earlier one with the same name. Kubernetes loses its routes and devices
    with the old interface, and must restart to recreate them. Empty if the network did not create the interface.

    `carries_pods`: the network routes pod traffic over `interface` itself, once the engine reports `PodNetworks`.
    """

    interface: str | None = None
    node_ip: str | None = None
    endpoint: str | None = None
    manifests: tuple[Manifest, ...] = ()
    made: str = ""
    carries_pods: bool = False

    def merged(self, later: Attachment) -> Attachment:
        """Merge two sets of network settings: `later` fills in the unset fields, and the manifests are combined."""
        return Attachment(
            interface=self.interface or later.interface,
            made=self.made if self.interface else later.made,
            carries_pods=self.carries_pods if self.interface else later.carries_pods,
            node_ip=self.node_ip or later.node_ip,
            endpoint=self.endpoint or later.endpoint,
            manifests=self.manifests + later.manifests,
        )


@dataclass(frozen=True, slots=True)
class Join:
    """The data that a node needs to join a cluster: the API server's URL (`https://10.1.0.7:6443`) and a join token.

    If `server` is an elastic IP, a worker in the VPN also gets `vpn_server`: the URL of a master in the VPN, which
    works from other sites too.
    """

    server: str
    token: SecretStr
    vpn_server: str = field(default="", kw_only=True)


@dataclass(frozen=True, slots=True)
class NodePlan:
    """The engine plan: all settings needed to run Kubernetes on this node. An unchanged plan requires no action.

    `cluster_token` is the secret with which the first master creates the cluster (None: the engine generates one).
    `worker_token`, for masters, is the join token that admits only workers (None: the engine decides). `join` is None
    for the first master and set for all other nodes. `rejoin`, for the first master, is the URL of another master's API
    server: if the local data is lost, the master joins there instead of creating a second cluster. `tls_names` are
    additional names and addresses of the API server. The administrator's overrides are in the engine's own settings.
    """

    role: Role
    node_name: str
    attachment: Attachment
    cluster_token: SecretStr | None = None
    join: Join | None = None
    rejoin: str | None = None
    datastore: SecretStr | None = None
    tls_names: tuple[str, ...] = ()
    worker_token: SecretStr | None = None
    revocations: int = 0  # for masters: when it increases, the engine rotates the worker token if it can
    _: KW_ONLY
    pod_ranges: tuple[str, ...] = ()  # for workers; see `EngineStatus`
    lacks_reserve: bool = False  # the cluster keeps no memory back; see `EngineStatus`
    new_cluster: str = ""  # for a master with data of another cluster, or from before a restore: names the new data

    def check(self) -> None:
        """Raise EngineError if this Kubernetes configuration is invalid for every engine."""
        if self.role is Role.NONE:
            raise EngineError(
                "the engine plan has the role 'none', which runs no Kubernetes, so the plan cannot be applied. "
                "Remove the engine instead."
            )
        if self.role is Role.CLUSTER_INIT and self.join is not None:
            raise EngineError(
                f"the engine plan both initialises a cluster and joins {self.join.server}. Give the node the role "
                "master/ha to join, or remove the server from the plan."
            )


class StepKind(StrEnum):
    """The kinds of Kubernetes settings that an engine generates for a node."""

    ARGUMENT = "argument"
    VARIABLE = "variable"
    FILE = "file"


@dataclass(frozen=True, slots=True)
class Step:
    """One Kubernetes setting that an engine generates, with the reason. Users see it with `***` in place of secrets."""

    kind: StepKind
    text: str
    why: str


@dataclass(frozen=True, slots=True)
class Inbound:
    """The traffic that Kubernetes must receive: from other nodes on `ports`, and from pods and services in `networks`.

    Ports are written as firewalls do ("6443/tcp", "2379-2380/tcp"), networks as prefixes ("10.42.0.0/16").
    `api` are the ports that clients and joining nodes use at an elastic IP.
    `has_custom_cni` means that the user installs the pod network, so that `ports` lacks those of its tunnels.
    `bindings` are the settings that choose an address or an interface for traffic between nodes, each with its value.
    A value of `DEFAULT_ROUTE` stands for the interface of the default route. `bound_ports` has the ports that such a
    setting moves, unless it moves all. `commands` are the first words of Kubernetes' own processes, such as "k3s
    agent"; the firewall also closes every other TCP port on which they listen.
    `server_port` is the port that a master reports as `EngineStatus.port`, and so the one in `Join.server`.
    """

    ports: tuple[str, ...] = ()
    networks: tuple[str, ...] = ()
    api: tuple[str, ...] = (f"{API_PORT}/tcp",)
    _: KW_ONLY
    has_custom_cni: bool = False
    bindings: tuple[tuple[str, str], ...] = field(default=(), compare=False)
    bound_ports: Mapping[str, tuple[str, ...]] = field(default_factory=dict, compare=False)
    commands: tuple[str, ...] = field(default=(), compare=False)
    server_port: int = field(default=API_PORT, compare=False)

    DEFAULT_ROUTE: ClassVar[str] = "(the default route)"


@dataclass(frozen=True, slots=True)
class Preview:
    """Shows how an engine would run Kubernetes: the service, its command without arguments, and all settings.

    `inbound` is the traffic that the engine needs the firewall to allow.
    """

    service: str
    command: str
    steps: tuple[Step, ...]
    inbound: Inbound = Inbound()


class Severity(StrEnum):
    """The severity of a finding, which is the result of one health check."""

    OK = "ok"
    NOTE = "note"
    WRONG = "wrong"


class Remedy(str):
    """Advice that knows which of its parts are commands: `Remedy("if it is lost: ", Command("kairos restore"))`.

    The text is the parts, joined. Formatting it into another string gives plain text, so pass it on as a part instead.
    """

    commands: tuple[str, ...]

    def __new__(cls, *parts: str) -> Self:
        remedy = super().__new__(cls, "".join(parts))
        remedy.commands = tuple(each for part in parts if isinstance(part, Remedy) for each in part.commands)
        return remedy

    @staticmethod
    def of(finding: Finding) -> Remedy:
        """Return the remedy of a finding with its commands, to use it in another finding."""
        remedy = Remedy(finding.remedy)
        remedy.commands = finding.commands
        return remedy


class Command(Remedy):
    """A shell command that is a remedy, or a part of one. Quote every value in it that someone else has chosen."""

    def __new__(cls, text: str) -> Self:
        command = super().__new__(cls, text)
        command.commands = (str(text),) if text else ()
        return command


class Cause(StrEnum):
    """The events that may explain a kind of finding."""

    NONE = "none"  # nothing else in the cluster, as for a full disk
    DISRUPTION = "disruption"  # maintenance, or the loss or return of a machine
    ANY_PROBLEM = "any-problem"  # those, or any other problem, which the health summary therefore names first
    OFFLINE_MASTER = "offline-master"  # it only repeats that a master does not answer, and has the remedy for that


@dataclass(frozen=True, slots=True)
class FindingKind:
    """Says when the findings with one code are worth a notification. Declare it beside the check that raises them."""

    code: str
    _: KW_ONLY
    delay: float = 120.0  # seconds for which the problem must last; at most an hour. A reboot usually takes less
    cause: Cause = Cause.DISRUPTION
    is_per_machine: bool = False  # the same finding on another machine is another problem
    notifies_as_note: bool = False  # even a note is sent, although it changes no summary and no exit code


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check. `verdict` is its severity; `remedy` is a command or advice, or "" if none is needed.

    `message` and `remedy` are for people, and their wording may change. Programs read the other fields: `code` and
    `subject` together identify a problem for as long as it lasts. A `Remedy` or a `Command` sets `commands`.
    """

    check: str  # a short name, such as "space"
    verdict: Severity
    message: str
    remedy: str = ""
    _: KW_ONLY
    code: str = ""  # the kind of problem, such as "backup-too-old"
    subject: str = ""  # the machine, volume, application or Service that has the problem
    commands: tuple[str, ...] = ()  # those that `remedy` names, in its order
    kind: FindingKind | None = field(default=None, compare=False)  # sets `code`

    def __post_init__(self) -> None:
        if self.kind is not None:
            object.__setattr__(self, "code", self.kind.code)
        if isinstance(self.remedy, Remedy):
            object.__setattr__(self, "commands", self.remedy.commands)
            object.__setattr__(self, "remedy", str(self.remedy))


class EngineState(StrEnum):
    """The state of Kubernetes on this node."""

    ABSENT = "absent"  # no plan has been applied
    STARTING = "starting"
    READY = "ready"
    FAILED = "failed"
    STOPPED = "stopped"  # stopped deliberately


@dataclass(frozen=True, slots=True)
class PodNetworks:
    """The pod address ranges, for a network plugin that can route pod traffic between nodes itself.

    `own` are this node's pod CIDRs (`10.42.1.0/24`), and `ranges` the cluster CIDRs (`10.42.0.0/16`). `interface` is
    the interface over which Kubernetes sends pod traffic to other nodes. If these are empty, Kubernetes routes it.

    `has_fallback` means that Kubernetes has its own tunnel, such as flannel's VXLAN, which carries pod traffic whenever
    the plugin does not. Without one, the plugin must route pod traffic immediately and must not stop.
    """

    interface: str = ""
    own: tuple[str, ...] = ()
    ranges: tuple[str, ...] = ()
    has_fallback: bool = field(default=True, kw_only=True)


@dataclass(frozen=True, slots=True, kw_only=True)
class AddressRange:
    """An address range that Kubernetes uses. The VPN subnet, the LAN and the elastic IP must not overlap this range.

    `purpose` is "pods" or "services". `networks` is one prefix, or two with a comma. `setting` says where to
    change it: "spec.network.podCIDR in k0s.config".
    """

    purpose: str
    networks: str
    setting: str


@dataclass(frozen=True, slots=True)
class EngineStatus:
    """The status of the Kubernetes engine: a state, a message and, on a ready master, the join tokens and kubeconfig.

    `worker_token` is the join token of workers where they have one of their own; it grants less than `join_token`.
    `pods` is None while the engine does not know them: the last reported ones stay in effect. An empty `PodNetworks`
    withdraws them. `lacks_pod_network` qualifies the state `ready`: Kubernetes runs, but the Node is not Ready until
    the pod network that the user installs runs here. `finding` qualifies the state `failed`: the doctor shows it
    instead of its advice to read the log. A master reports `pod_ranges` if its workers must know them before they join.
    It reports `lacks_reserve` if it keeps no memory back from pods by default. New nodes then keep none back either.
    """

    state: EngineState
    message: str = ""
    join_token: SecretStr | None = None
    worker_token: SecretStr | None = None
    kubeconfig: SecretStr | None = None
    nodes: tuple[str, ...] = ()
    port: int = API_PORT  # of the API server, as in `kubeconfig`; kubectl and `Join.server` use it
    pods: PodNetworks | None = None
    _: KW_ONLY
    lacks_pod_network: bool = False
    finding: Finding | None = None
    pod_ranges: tuple[str, ...] = ()
    lacks_reserve: bool = False


class Reachability(StrEnum):
    """How a node can be reached over UDP from other networks. The NAT types follow RFC 4787, section 4.1."""

    PUBLIC = "public"  # others see the machine's own address
    FORWARDED = "forwarded"  # its router forwards ports to it
    CONE = "cone"  # a NAT with one external port for all destinations
    SYMMETRIC = "symmetric"  # a NAT with a different external port for each destination
    NAT = "nat"  # cone or symmetric: too few replies to tell which
    BLOCKED = "blocked"  # no external host replies
