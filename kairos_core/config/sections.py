"""The cloud-config blocks that the core reads: `hostname`, `p2p`, `kubevip`, `k3s`, `k3s-agent`.

The keys match upstream Kairos, so its files keep working; our additions are marked "extension". Editors show the
descriptions (`kairos schema`). A field that may hold a secret is a SecretStr or has repr=False, which also hides its
value in errors.
"""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import IPv4Network
from typing import Any

from kairos_core.config.certificates import PemCertificates
from kairos_core.config.machine_files import MachineFiles
from kairos_core.config.values import (
    DEFAULT_TUNNEL,
    ElasticIp,
    Environment,
    HostnameTemplate,
    IncomingForwards,
    LogLevel,
    NetworkId,
    NetworkToken,
    OptionalInterface,
    OptionalPublicKey,
    OptionalRole,
    OptionalSecret,
    OptionalText,
    ProxyException,
    ProxyUrl,
    Seed,
    Subnet,
    TunnelName,
)
from kairos_core.errors import ConfigError
from kairos_core.net.port_ranges import ALL_PORTS, PortRanges
from kairos_core.settings import Settings, setting

DEFAULT_NODES_TO_START = 2
"""The default for `p2p.minimum_nodes`: nodes that must be connected before roles are assigned."""


class Vpn(Settings):
    """The VPN between the nodes."""

    create: bool = setting(default=True, description="Create the VPN. False: the nodes only coordinate.")
    use: bool = setting(default=True, description="Run Kubernetes over the VPN. Ignored if create is false.")
    env: Environment = setting(
        default_factory=dict,
        repr=False,
        description="EdgeVPN environment variables. Only ADDRESS, DHCP, ROUTER and EDGEVPNDHT have an effect.",
        examples=[{"ADDRESS": "10.1.0.5/24", "DHCP": "false"}],
    )
    subnet: Subnet = setting(
        default=IPv4Network("10.1.0.0/24"), description="The VPN's subnet; the same on every node (extension)."
    )
    interface: TunnelName = setting(default=DEFAULT_TUNNEL, description="Name of the tunnel interface (extension).")
    firewall: bool | None = setting(
        default=None,
        description="Allow Kubernetes ports only from the VPN; unset: true if the nodes talk through it (extension).",
    )
    port: int = setting(default=0, ge=0, le=65535, description="The tunnel's UDP port; 0: a random one (extension).")

    @property
    def used(self) -> bool:
        """Whether Kubernetes runs over the VPN."""
        return self.create and self.use


class Ha(Settings):
    """The highly available control plane."""

    enable: bool | None = setting(default=None, description="Turn HA on or off; unset: on if master_nodes is set.")
    master_nodes: int | None = setting(
        default=None,
        ge=0,
        le=1000,
        description="Number of masters in addition to the first: 2 gives three in total.",
    )
    external_db: OptionalSecret = setting(
        default=None, description="Datastore endpoint (postgres://…, mysql://…) instead of the embedded etcd."
    )

    replace_after: int = setting(
        default=300,
        ge=10,
        le=86400,
        description="Seconds that a master may be unreachable before another node permanently replaces it.",
    )

    @property
    def enabled(self) -> bool:
        """Whether the cluster starts in HA mode, so that more masters can join."""
        return self.master_nodes is not None if self.enable is None else self.enable


class Auto(Settings):
    """The settings for automatic role assignment (`p2p.auto`)."""

    enable: bool | None = setting(default=None, description="Assign roles automatically; unset: true.")
    ha: Ha = setting(default_factory=Ha, description="The highly available control plane.")

    @property
    def enabled(self) -> bool:
        """Whether roles are decided automatically."""
        return self.enable is not False

    @property
    def is_ha(self) -> bool:
        """Whether the first master starts a cluster that further masters can join."""
        return self.enabled and self.ha.enabled

    @property
    def ha_masters(self) -> int:
        """The number of masters in addition to the first one; 0 if HA or automatic role assignment is disabled."""
        return (self.ha.master_nodes or 0) if self.is_ha else 0


class Plugins(Settings):
    """Selects which installed plugins a node uses. Upstream Kairos lacks this block. See `kairos plugins list`."""

    discovery: tuple[str, ...] | None = setting(
        default=None, description="Peer discovery plugins; unset: all installed."
    )
    transport: OptionalText = setting(default=None, description="The peer transport plugin; unset: tls.")
    store: OptionalText = setting(default=None, description="The ledger storage plugin; unset: sqlite.")
    networks: tuple[str, ...] | None = setting(
        default=None,
        description="Network plugins, in start order; unset: one VPN and all other installed network plugins.",
    )
    engine: OptionalText = setting(default=None, description="The Kubernetes distribution; unset: k3s.")
    jobs: tuple[str, ...] | None = setting(default=None, description="Background job plugins; unset: all installed.")
    disabled: tuple[str, ...] = setting(default=(), description="Installed plugins to disable.")


class Proxy(Settings):
    """The HTTP proxy of the agent and of Kubernetes. An administrator's computer does not use it."""

    url: ProxyUrl = setting(default=None, description="The proxy: http://HOST:PORT or http://USER:PASSWORD@HOST:PORT.")
    no_proxy: tuple[ProxyException, ...] = setting(
        default=(), description="Names, addresses and networks that are reached directly, besides the cluster's own."
    )
    ca: PemCertificates = setting(
        default="", repr=False, description="The CA's certificate as PEM, for a proxy that inspects TLS."
    )


class P2P(Settings):
    """The peer-to-peer network: its token, and how the nodes coordinate."""

    network_token: NetworkToken = setting(
        description="The secret that all nodes share; generate one with: kairos generate-token"
    )
    network_id: NetworkId = setting(
        default="kairos", description="Name of the cluster; several clusters may share one token."
    )
    operator: OptionalPublicKey = setting(
        default=None, repr=False, description="The operator public key; overrides the one in the token (extension)."
    )
    role: OptionalRole = setting(default=None, description="Force the role of this node; empty: automatic.")
    dns: bool | None = setting(default=None, description="Provide DNS names such as node-2.kairos; unset: true.")
    loglevel: LogLevel = setting(default="info", description="The log level: debug, info, warning or error.")
    vpn: Vpn = setting(default_factory=Vpn, description="The VPN between the nodes.")
    minimum_nodes: int | None = setting(
        default=None,
        ge=0,
        le=1000,
        description="Nodes that must be connected before roles are assigned; unset or 0: 2. Use 1 for a single node.",
    )
    disable_dht: bool = setting(default=False, description="Disable the DHT; find peers in the local network only.")
    bootstrap: tuple[Seed, ...] = setting(
        default=(),
        description="Nodes (HOST:PORT) of a private DHT, the same on every node; empty: the public DHT (extension).",
    )
    relays: tuple[Seed, ...] = setting(
        default=(), description="Relays (HOST:PORT) for nodes that cannot connect directly (extension)."
    )
    proxy: Proxy = setting(default_factory=Proxy, description="The HTTP proxy of the nodes (extension).")
    files: MachineFiles = setting(default=(), description="Text files to put on the machine (extension).")
    site: OptionalText = setting(
        default=None, description="This node's location, as one word; masters are chosen from one site (extension)."
    )
    metered: bool = setting(
        default=False,
        description="Send less while idle, for a link that is paid by volume; failures are noticed later (extension).",
    )
    nat_probing: bool = setting(
        default=True, description="Probe for a direct path through a symmetric NAT, if hole punching fails (extension)."
    )
    auto: Auto = setting(default_factory=Auto, description="Automatic roles.")
    dynamic_roles: bool = setting(default=False, description="Has no effect; accepted for compatibility.")
    peers: tuple[Seed, ...] = setting(default=(), description="Static peer addresses, as HOST:PORT (extension).")
    plugins: Plugins = setting(default_factory=Plugins, description="Selects the plugins to use (extension).")
    incoming_forwards: IncomingForwards = setting(
        default="all", description="Ports of this node that kairos forward may reach: all, none, or a list (extension)."
    )

    @property
    def forwarded_ports(self) -> PortRanges:
        """The ports of this node that peers may reach with `kairos forward`."""
        ports = self.incoming_forwards
        if ports == "all":
            return ALL_PORTS
        return PortRanges.parse(() if ports == "none" else ports)

    @property
    def vpn_subnet(self) -> IPv4Network | None:
        """The subnet of the VPN, or None if the nodes create no VPN."""
        return self.vpn.subnet if self.vpn.create else None

    @property
    def nodes_to_start(self) -> int:
        """The number of nodes that must be connected before roles are assigned."""
        return self.minimum_nodes or DEFAULT_NODES_TO_START


class KubeVip(Settings):
    """The elastic IP of the control plane, held by kube-vip."""

    eip: ElasticIp = setting(
        default=None,
        description="The elastic IP, unused and outside any DHCP range; for dual stack, IPV4,IPV6. "
        "Setting it enables kube-vip.",
    )
    enable: bool | None = setting(default=None, description="Set to false to disable kube-vip even if eip is set.")
    interface: OptionalInterface = setting(
        default=None, description="Interface for the elastic IP; unset: the LAN interface."
    )
    manifest_url: OptionalText = setting(default=None, description="Manifest to deploy instead of the built-in one.")
    manifest_sha256: OptionalText = setting(default=None, description="SHA-256 that this manifest must have.")
    static_pod: bool = setting(default=False, description="Run kube-vip as a static pod instead of a DaemonSet.")
    version: OptionalText = setting(default=None, description="Version of kube-vip.")
    image: OptionalText = setting(default=None, description="Container image of kube-vip, without its version.")
    config: Mapping[str, Any] = setting(
        default_factory=dict, repr=False, description="Additional kube-vip settings, with its own field names."
    )

    @property
    def enabled(self) -> bool:
        """Whether the control plane has an elastic IP."""
        return self.eip is not None and self.enable is not False


class K3s(Settings):
    """Custom environment variables and arguments for k3s."""

    enabled: bool | None = setting(default=None, description="Run k3s on this node; implied by a network token.")
    env: Environment = setting(default_factory=dict, repr=False, description="Environment variables of k3s.")
    args: tuple[str, ...] = setting(
        default=(), repr=False, description="Arguments for k3s; each overrides the same generated flag."
    )
    replace_env: bool = setting(default=False, description="Use only `env`, without the generated variables.")
    replace_args: bool = setting(default=False, description="Use only `args`, without the generated arguments.")
    embedded_registry: bool = setting(default=False, description="Share images between nodes (servers only).")


class CloudConfig(Settings):
    """The Kairos blocks of a cloud-config. It may also contain other tools' blocks (install, users, stages …)."""

    hostname: HostnameTemplate = setting(
        default=None,
        description="Host name, or a template of it, for example with {{ trunc 4 .MachineID }}.",
        examples=["edge-{{ trunc 4 .MachineID }}"],
    )
    p2p: P2P | None = setting(default=None, description="The peer-to-peer network; required to join one.")
    kubevip: KubeVip = setting(default_factory=KubeVip, description="The elastic IP of the control plane.")
    k3s: K3s = setting(default_factory=K3s, description="k3s on masters.")
    k3s_agent: K3s = setting(default_factory=K3s, alias="k3s-agent", description="k3s on workers.")


class Config(CloudConfig):
    """A node's complete configuration: the core's blocks, the plugins' settings, and warnings.

    `settings` maps a section's path ("p2p.vpn") to the validated settings of the plugin that reads it. `paths` are the
    files and directories that an agent was started with. `unchecked` has the keys of plugins that are not loaded.
    `mistakes` are those warnings that name a setting which is misplaced, misspelt or unable to work.
    """

    settings: Mapping[str, Any] = setting(default_factory=dict, repr=False)
    warnings: tuple[str, ...] = ()
    paths: tuple[str, ...] = setting(default=(), repr=False)
    unchecked: tuple[str, ...] = setting(default=(), repr=False)
    mistakes: tuple[str, ...] = setting(default=(), repr=False)

    def refuse_mistakes(self) -> None:
        """Raise ConfigError if a written setting cannot be obeyed. Only a machine that has joined runs despite that."""
        if self.mistakes:
            raise ConfigError("\n".join(self.mistakes))
