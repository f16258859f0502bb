"""The `p2p.vpn` settings and their validation, shared by all VPN plugins. No I/O."""

from __future__ import annotations

from functools import cached_property
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Network, ip_network
from typing import Annotated, Literal

from kairos_core.net.prefixes import NEVER_ROUTED, Prefix
from kairos_core.settings import After, Before, Settings, Shown, setting

DEFAULT_SUBNET = IPv4Network("10.1.0.0/24")
USUAL_VPN_PORT = 7376
"""The port that a node prefers, and that a new cluster's file sets. A firewall needs a rule for phones, so it must be
fixed. It is near Kairos' other ports, below the kernel's ephemeral range and the NodePorts, and differs from those of
WireGuard and flannel (51820-51821) and of Tailscale (41641)."""
OVERHEAD = 80
"""Bytes that WireGuard adds to an inner packet, at most: IPv6 header 40, UDP header 8, transport header 16, tag 16."""
MAX_MTU = 1500 - OVERHEAD
"""1420 bytes: an inner packet then fits an Ethernet frame over IPv4 and IPv6. A larger one would be fragmented wherever
one link on the way has the usual MTU of 1500, which halves the throughput."""
MIN_MTU = 1280
"""The minimum MTU of IPv6. If the underlay's MTU is too small for it, the outer datagrams are fragmented."""
IPV6_PODS_MTU = MIN_MTU + OVERHEAD
"""1360 bytes: the smallest MTU that leaves IPv6 its minimum inside the pod network's own tunnel. Over IPv6, VXLAN adds
70 bytes and WireGuard 80."""
DEFAULT_ROUTES: tuple[Prefix, ...] = (IPv4Network("0.0.0.0/0"), IPv6Network("::/0"))
MAX_ROUTES = 64
"""Routes accepted from one node. The limit keeps one entry from filling every node's routing table."""
SHORTEST_PREFIX = {4: 8, 6: 16}
"""The shortest prefix length accepted for each IP version. 0.0.0.0/1 and 128.0.0.0/1 together would act as a default
route; 10.0.0.0/8 is the largest private network (RFC 1918)."""


def route_fault(route: Prefix) -> str:
    """Return why this route must not be advertised; an empty string if it is allowed. A default route is allowed."""
    if not route.prefixlen:
        return ""
    if route.prefixlen < SHORTEST_PREFIX[route.version]:
        return f"{route} is shorter than /{SHORTEST_PREFIX[route.version]}; to route everything, write /0"
    barred = next((each for each in NEVER_ROUTED if each.version == route.version and each.overlaps(route)), None)
    return f"{route} overlaps {barred}, which is never routed; remove it" if barred else ""


def _as_text(value: object) -> object:
    """Convert a YAML scalar to a string, as upstream Kairos does for `env` values: `DHCP: false` means `"false"`."""
    if isinstance(value, bool):
        return str(value).lower()
    return str(value) if isinstance(value, int | float) else value


_Text = Annotated[str, Before(_as_text)]


# `Before` functions return strings, because values from a file are validated as strict JSON.


def _is_network(subnet: object) -> str:
    try:
        return str(IPv4Network(str(subnet)))
    except ValueError as error:
        raise ValueError(f"{error}; expected a network address like 10.1.0.0/24") from None


def _has_room(subnet: IPv4Network) -> IPv4Network:
    if not 8 <= subnet.prefixlen <= 30:
        raise ValueError(f"{subnet} must have a prefix of /8 to /30, for example 10.1.0.0/24")
    return subnet


def _as_prefixes(value: object) -> tuple[str, ...]:
    if not isinstance(value, list | tuple):
        raise ValueError("expected a list of networks, like [192.168.5.0/24]")
    return tuple(dict.fromkeys(map(_as_prefix, value)))


def _as_prefix(text: object) -> str:
    try:
        return str(ip_network(str(text)))
    except ValueError as error:
        raise ValueError(f"{error}; expected a network address like 192.168.5.0/24") from None


def _as_policy(value: object) -> tuple[str, ...] | str:
    if value == "approved":
        return "approved"
    words: dict[str, tuple[str, ...]] = {"none": (), "all": tuple(map(str, DEFAULT_ROUTES))}
    if isinstance(value, str):
        if value not in words:
            raise ValueError(f"{value!r} is not a valid policy: expected none, all, approved, or a list of networks")
        return words[value]
    return _as_prefixes(value)


def _are_routes(routes: tuple[Prefix, ...]) -> tuple[Prefix, ...]:
    if len(routes) > MAX_ROUTES:
        raise ValueError(f"{len(routes)} routes are too many: the limit is {MAX_ROUTES}; merge adjacent networks")
    for route in routes:
        if fault := route_fault(route):
            raise ValueError(fault)
    return routes


_NETWORKS = {"type": "array", "items": {"type": "string"}}
_Routes = Annotated[tuple[Prefix, ...], Before(_as_prefixes), After(_are_routes), Shown(_NETWORKS)]
_Policy = Annotated[
    tuple[Prefix, ...] | Literal["approved"],
    Before(_as_policy),
    Shown({"anyOf": [{"enum": ["none", "all", "approved"]}, _NETWORKS]}),
]
_Subnet = Annotated[IPv4Network, Before(_is_network), After(_has_room)]


class VpnSettings(Settings):
    """The VPN settings, from the configuration section `p2p.vpn`."""

    create: bool = True
    """Whether to create the VPN."""
    use: bool = True
    """Whether Kubernetes runs over the VPN. If false, the VPN is created but the cluster does not use it."""
    env: dict[str, _Text] = setting(default_factory=dict)
    """Variables as in upstream Kairos. `ADDRESS` (10.1.0.5/24) is the preferred VPN address; with `DHCP` "false" it is
    required. `ROUTER` (10.1.0.1) is the node that receives packets with no other route. The core reads
    `EDGEVPNDHT`, and warns about all others."""
    subnet: _Subnet | None = None
    """The VPN's address pool; must be the same on every node. Default: the network of env.ADDRESS, or 10.1.0.0/24."""
    ipv6: bool = True
    """Whether each node also gets an IPv6 address, derived from the token and its IPv4 address."""
    routes: _Routes = ()
    """Subnets that this node advertises. 0.0.0.0/0 and ::/0 are used only by nodes whose env.ROUTER is this node."""
    accept_routes: _Policy = ()
    """Which subnet routes of other nodes to accept: none, all, approved, or a list of networks that contain them."""
    forward: bool = False
    """Whether to enable IP forwarding (`net.ipv4.ip_forward`), which `routes` requires."""
    exit_node: bool = False
    """Whether other members may reach the internet through this node, which then forwards and masquerades IPv4."""
    interface: str = setting(default="kairos0", pattern=r"^[^\s/:%]{1,15}$")
    """The name of the tunnel's interface; Linux allows 15 characters."""
    port: int = setting(default=0, ge=0, le=65535)
    """The tunnel's UDP port. 0 picks a free port: the one that it had before, or else 7376, or else any."""
    mtu: int | None = setting(default=None, ge=MIN_MTU, le=MAX_MTU)
    """The tunnel's MTU, from 1280 to 1420. Default: the smallest MTU of this machine's LAN interfaces minus 80, but
    at least 1360 if the pods have IPv6."""
    firewall: bool = True
    """Whether to block Kubernetes' ports for all traffic from outside the VPN. Works with any network plugin."""

    def __post_init__(self) -> None:
        address = self.wanted
        if address is None:
            if not self.leases:
                raise ValueError('env.DHCP is "false" but env.ADDRESS is not set; set it, like 10.1.0.5/24')
        elif self.subnet is not None and address not in self.subnet:
            raise ValueError(f"env.ADDRESS {address} is not in subnet {self.subnet}; change one of them")
        elif address in (self.pool.network_address, self.pool.broadcast_address):
            raise ValueError(f"env.ADDRESS {address} is the first or last address of {self.pool}; choose another")
        if self.router is not None and self.router not in self.pool:
            raise ValueError(f"env.ROUTER {self.router} is not in {self.pool}; set it to a node's VPN address")
        for route in self.routes:
            if route.prefixlen and route.version == 4 and route.overlaps(self.pool):
                raise ValueError(f"routes: {route} overlaps {self.pool}, the VPN's own addresses; remove it")

    @property
    def accepted(self) -> tuple[Prefix, ...]:
        """The networks within which this node accepts subnet routes. In `approved` mode, routes also need approval."""
        return DEFAULT_ROUTES if self.accept_routes == "approved" else self.accept_routes

    @property
    def leases(self) -> bool:
        """True if this node gets its VPN address automatically (`env.DHCP`)."""
        return self.env.get("DHCP", "true").strip().lower() not in ("false", "0", "f")

    @cached_property
    def _static(self) -> IPv4Interface | None:
        text = self.env.get("ADDRESS", "").strip()
        if not text:
            return None
        try:
            return IPv4Interface(text if "/" in text else f"{text}/{(self.subnet or DEFAULT_SUBNET).prefixlen}")
        except ValueError:
            raise ValueError(f"env.ADDRESS {text!r} is not a valid address; expected one like 10.1.0.5/24") from None

    @property
    def wanted(self) -> IPv4Address | None:
        """The VPN address that this node requests, from the setting `env.ADDRESS`."""
        return self._static.ip if self._static else None

    @cached_property
    def router(self) -> IPv4Address | None:
        """The address set in `env.ROUTER`: the node that receives packets with no other route."""
        text = self.env.get("ROUTER", "").strip().partition("/")[0]
        try:
            return IPv4Address(text) if text else None
        except ValueError:
            raise ValueError(f"env.ROUTER {text!r} is not a valid address; expected one like 10.1.0.1") from None

    @property
    def offered(self) -> tuple[Prefix, ...]:
        """The networks to which this node forwards VPN traffic: those in `routes`, and all of IPv4 on an exit node."""
        return tuple(dict.fromkeys((DEFAULT_ROUTES[0], *self.routes))) if self.exit_node else self.routes

    @property
    def pool(self) -> IPv4Network:
        """The pool of VPN addresses: the setting `subnet` if it is set, otherwise the network of `env.ADDRESS`."""
        return self.subnet or (self._static.network if self._static else DEFAULT_SUBNET)

    def inner_mtu(self, underlay: int, *, has_ipv6_pods: bool = False) -> int:
        """Return the tunnel's MTU for a given underlay MTU. The setting `mtu` overrides it."""
        if self.mtu is not None:
            return self.mtu
        smallest = IPV6_PODS_MTU if has_ipv6_pods else MIN_MTU
        return min(MAX_MTU, max(smallest, underlay - OVERHEAD))
