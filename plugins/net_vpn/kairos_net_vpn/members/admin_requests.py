"""Handles `kairos vpn peer` requests, which add, show and remove guests (WireGuard devices without Kairos).

The requests arrive through the agent's API, at `Network.order`.
"""

from __future__ import annotations

import asyncio
import base64
import binascii
import shlex
from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass, replace
from ipaddress import IPv4Address, IPv4Network, IPv6Network, ip_address
from typing import Any, NoReturn

from kairos_core import Address, GuestAccess, NetworkError, NetworkHost, PeerId, VpnSettings, write_guests
from kairos_core.net.vpn_settings import USUAL_VPN_PORT
from kairos_net_vpn.members import wgquick
from kairos_net_vpn.members.delegation import Delegation
from kairos_sdk.overlay.attachment import PSK_PURPOSE
from kairos_sdk.overlay.entries import VPN_TOPIC, VpnEntry, parse_entry, read_ip_versions
from kairos_sdk.overlay.guests import (
    GUESTS_TOPIC,
    MAX_DISMISSED,
    MAX_GUESTS,
    NAME,
    Guest,
    dismissed,
    guest_psk,
    parse_guest,
    parse_guests,
)
from kairos_sdk.overlay.lan import read_lan
from kairos_sdk.overlay.ula import ULA_PURPOSE, ula_address, ula_subnet

_FIELDS = frozenset({"name", "key", "address", "endpoint", "routes", "keepalive", "allow"})


UNCHECKED = "unchecked"
"""The field `guest_port` of a node that has not checked its firewall. See `guest_port.py` for the other values."""

CHECK_TIMEOUT = 4.0
"""Seconds that a request waits for the nodes to check their firewalls, which they do once the first guest exists."""


@dataclass(frozen=True, slots=True)
class ThisNode:
    """This node's VPN settings, which do not change while the VPN is running."""

    interface: str
    address: IPv4Address
    pool: IPv4Network
    port: int
    mtu: int
    secret: bytes
    """The network's pre-shared key, from which the guests' keys are derived."""
    ula: IPv6Network | None = None
    """The prefix of all IPv6 addresses in the VPN; None when this node has none."""

    def __repr__(self) -> str:
        return f"ThisNode({self.interface}, {self.address})"


class AdminRequests:
    """Adds, shows and removes WireGuard guests. A request has one key: `peer_add`, `peer_show` or `peer_remove`.

    On a bridge, a second key `via` selects the node that executes the request. The default is the node that has
    added the guest, or this bridge for a new guest.

    To give a guest's name another key, `peer_add` needs `"replace": true` beside it. With the guest's `private_key`
    beside the request, the answer also has its `file` and its `qr_code`. Neither field reaches another node.
    """

    def __init__(self, host: NetworkHost, node: ThisNode, *, is_port_fixed: bool = False) -> None:
        self._host = host
        self._node = node
        self._is_port_fixed = is_port_fixed
        self.delegation = Delegation(host, self._execute)

    @classmethod
    def without_tunnel(cls, host: NetworkHost, settings: VpnSettings) -> AdminRequests:
        """Return the request handler for a bridge without a tunnel. Only nodes add its WireGuard guests."""
        ula = ula_subnet(host.secret(ULA_PURPOSE)) if settings.ipv6 else None
        mtu = settings.inner_mtu(read_lan(settings.interface).mtu)
        node = ThisNode("", settings.pool[1], settings.pool, 0, mtu, host.secret(PSK_PURPOSE), ula)
        return cls(host, node, is_port_fixed=bool(settings.port))

    async def handle(self, request: Mapping[str, Any]) -> dict[str, Any]:
        """Execute a request and return the response. Raises NetworkError."""
        asked = dict(request)
        private_key = asked.pop("private_key", None)
        if asked.pop("replace", False) is not True:
            self._refuse_replacement(asked)
        if private_key is not None and isinstance(guest := asked.get("peer_add"), Mapping):
            wgquick.check_key_pair(private_key, guest.get("key"))
        answer = await self._execute(asked)
        if "nodes" not in answer:
            return answer
        if private_key is not None:
            from kairos_net_vpn.members import qr_codes  # noqa: PLC0415 - most networks have no guests

            wgquick.check_key_pair(private_key, answer["key"])
            answer |= await asyncio.to_thread(qr_codes.file_and_code, answer, private_key)
        await self._wait_for_checks()
        return {**answer, "warnings": self._warnings(answer)}

    def _refuse_replacement(self, request: Mapping[str, Any]) -> None:
        """Raise NetworkError if a request adds a new key under the name of a guest of any node."""
        match request:
            case {"peer_add": {"name": str(name), "key": key}}:
                found = (each[name] for each in self._admitted().values() if name in each)
                keys = [base64.b64encode(each.key).decode() for each in found]
                if keys and key not in keys:
                    raise NetworkError(
                        f"a WireGuard guest is already named {name!r}. Choose another name, or remove that guest first"
                    )

    async def _wait_for_checks(self) -> None:
        def is_checking() -> bool:
            entries = self._host.published(VPN_TOPIC)
            live = (self._host.identity.peer_id, *(link.peer for link in self._host.links() if link.alive))
            return any(entries.get(peer, {}).get("guest_port") == UNCHECKED for peer in live)

        deadline = asyncio.get_running_loop().time() + CHECK_TIMEOUT
        while is_checking() and asyncio.get_running_loop().time() < deadline:  # noqa: ASYNC110 - rare and short
            await asyncio.sleep(0.1)

    def _warnings(self, answer: Mapping[str, Any]) -> dict[str, str]:
        """Return what will not work with a guest's file, by code."""
        from kairos_net_vpn.members import guest_warnings  # noqa: PLC0415 - most networks have no guests

        leases = self._host.leases(self._node.pool)
        entries = self._host.published(VPN_TOPIC)
        names = self._host.published("names")
        nodes = []
        for node in answer["nodes"]:
            holder = leases.get(_address_of(node))
            if holder is None:  # it has left during the wait
                continue
            entry = entries.get(holder, {})
            nodes.append(
                guest_warnings.ListedNode(
                    name=node["name"],
                    port=Address.parse(node["endpoint"]).port,
                    is_public=_is_public(node),
                    is_ipv6=_is_ipv6(node),
                    is_dns_server=str(_address_of(node)) in answer.get("dns", ()),
                    has_names=holder in names,
                    lacks_nft=entry.get("nft") is False,
                    guest_port=entry.get("guest_port"),
                )
            )
        # A bridge may have read the cluster's file without the settings that were applied later.
        ports = {node.port for node in nodes}
        is_port_fixed = self._is_port_fixed or ports == {USUAL_VPN_PORT} or (len(nodes) > 1 and len(ports) == 1)
        found: dict[str, str] = {}
        if not (answer["endpoint"] and answer["keepalive"]):  # otherwise the nodes send first
            found.update(guest_warnings.port_warnings(nodes, is_port_fixed=is_port_fixed))
            found.update(guest_warnings.ipv6_warnings(nodes))
        if "all" not in answer["allow"]:
            found.update(guest_warnings.nft_warnings(nodes))
        if not answer["routes"]:  # a router keeps its own DNS servers
            found.update(guest_warnings.dns_warnings(nodes, may_use_dns=GuestAccess.parse(answer["allow"]).may_use_dns))
        return found

    async def _execute(self, request: Mapping[str, Any]) -> dict[str, Any]:
        match dict(request):
            case {"via": str(via), **asked}:
                node = self.delegation.find_node(via, self._host.leases(self._node.pool))
                return await self._delegate(node, asked)
            case {"peer_add": {"name": str(name)} as fields, **others} if not others:
                if self._node.interface:
                    return await self._add(name, fields)
                return await self._delegate(self._online_owner(name) or self._require_via(), request)
            case {"peer_show": {"name": str(name), **more}, **others} if not (others or more):
                owner = self._online_owner(name)
                return await self._delegate(owner, request) if owner else self._show(name)
            case {"peer_remove": {"name": str(name), **more}, **others} if not (others or more):
                owner = self._online_owner(name)
                return await self._delegate(owner, request) if owner else self._remove(name)
        raise NetworkError(
            'invalid request; expected {"peer_add": {"name", "key", …}}, {"peer_show": {"name"}}, {"peer_remove": …}'
        )

    def _online_owner(self, name: str) -> PeerId | None:
        """On a bridge, return the online node that has added a WireGuard guest. Raises NetworkError if several have."""
        if not self.delegation.is_bridge(self._host.identity.peer_id) or name in self.own_peers():
            return None
        admitted = self._admitted()
        owners = [link.peer for link in self._host.links() if link.alive and name in admitted.get(link.peer, {})]
        if len(owners) > 1:
            names = ", ".join(sorted(map(self.delegation.name_of, owners)))
            raise NetworkError(f"several nodes have a WireGuard guest {name!r}: {names}. Choose one with --via NODE")
        return owners[0] if owners else None

    def _require_via(self) -> NoReturn:
        entries = self._host.published(VPN_TOPIC)
        online = (link.peer for link in self._host.links() if link.alive and link.peer in entries)
        names = [self.delegation.name_of(peer) for peer in online if not self.delegation.is_bridge(peer)]
        raise NetworkError(
            "this bridge has no tunnel, so a node must add the WireGuard guest. "
            f"Add: --via {shlex.quote(min(names, default='NODE'))}"
        )

    async def _delegate(self, node: PeerId, request: Mapping[str, Any]) -> dict[str, Any]:
        def admitted() -> dict[str, Guest]:
            return self._admitted().get(node, {})

        match request:
            case {"peer_add": {"name": str(name)} as fields}:
                peer = self._parse(fields, self._node.address, admitted().get(name))
                asked = {field: value for field, value in fields.items() if field != "allow"}
                if self._host.published(VPN_TOPIC).get(node, {}).get("guest_rules") is True:
                    asked["allow"] = peer.access.texts
                elif peer.access.is_restricted:
                    raise NetworkError(
                        f"the node {self.delegation.name_of(node)} cannot add a WireGuard guest with access rules: the "
                        "node runs another VPN plugin. Choose another node, or use --allow all"
                    )

                def is_done() -> bool:
                    found = admitted().get(name)
                    return found is not None and (found.key, found.access) == (peer.key, peer.access)

                await self.delegation.ask(node, {**request, "peer_add": asked}, is_done)
                return self._answer(name, admitted()[name])
            case {"peer_show": {"name": str(name)}}:
                guest = admitted().get(name) or self._find(name)
                if guest.former_address and name in admitted():  # its node must learn that it gets a new file
                    await self.delegation.ask(node, request, lambda: True)
                return self._answer(name, guest)
            case {"peer_remove": {"name": str(name)}}:
                await self.delegation.ask(node, request, lambda: name not in admitted())
                return {"name": name}
        raise NetworkError(
            'invalid request: "via" requires "peer_add", "peer_show" or "peer_remove", each with a "name"'
        )

    def own_peers(self) -> dict[str, Guest]:
        """Return the WireGuard guest devices that this node has added, by name."""
        return self._admitted().get(self._host.identity.peer_id, {})

    def _admitted(self) -> dict[PeerId, dict[str, Guest]]:
        """Return each node's WireGuard guest devices by name, except those that another node has removed."""
        entries = self._host.published(GUESTS_TOPIC)
        gone = dismissed(entries)
        return {
            node: {name: peer for name, peer in _valid_guests(entry).items() if node.public_key + peer.key not in gone}
            for node, entry in entries.items()
        }

    async def _add(self, name: str, fields: Mapping[str, Any]) -> dict[str, Any]:
        own = self.own_peers()
        self._check(name, fields, own)
        wanted = self._wanted(fields.get("address")) or (own[name].address if name in own else None)
        peer = self._parse(fields, wanted or self._node.address, own.get(name))
        self._check_key(name, peer.key)
        address = await self._host.lease(self._node.pool, wanted, guest=name)
        peer = replace(peer, address=address)
        try:
            self._publish({**self.own_peers(), name: peer})
        except NetworkError:
            if name not in own:
                self._host.release(self._node.pool, name)
            raise
        return self._answer(name, peer)

    def _show(self, name: str) -> dict[str, Any]:
        guest = self._find(name)
        if guest.former_address:
            self.replace_guest(name, replace(guest, former_address=None))
        return self._answer(name, guest)

    def replace_guest(self, name: str, guest: Guest) -> None:
        """Publish new fields of one of this node's guests. Raises NetworkError."""
        self._publish({**self.own_peers(), name: guest})

    def _check(self, name: str, fields: Mapping[str, Any], own: Mapping[str, Guest]) -> None:
        if not NAME.fullmatch(name):
            raise NetworkError(
                f"invalid guest name {name!r}: use up to 63 lower-case letters, digits, dots and hyphens"
            )
        unknown = sorted(fields.keys() - _FIELDS)
        if unknown:
            raise NetworkError(
                f"unknown WireGuard guest field {unknown[0]!r}; valid fields: {', '.join(sorted(_FIELDS))}"
            )
        if name not in own and len(own) >= MAX_GUESTS:
            raise NetworkError(
                f"this node already has the maximum of {MAX_GUESTS} WireGuard guests. Add the new guest on another node"
            )

    def _wanted(self, text: object) -> IPv4Address | None:
        """Parse the IP address requested for a WireGuard guest; None means any free address. Raises NetworkError."""
        if text is None:
            return None
        pool = self._node.pool
        try:
            address = IPv4Address(str(text))
        except ValueError:
            raise NetworkError(f"invalid address {text!r}: expected one like {self._node.address}") from None
        if address not in pool or address in (pool.network_address, pool.broadcast_address):
            raise NetworkError(f"the address {address} is not a host address in the VPN subnet {pool}")
        return address

    def _parse(self, fields: Mapping[str, Any], address: IPv4Address, before: Guest | None) -> Guest:
        """Parse a request to add a WireGuard guest.

        If the request has no `allow` field, an existing guest keeps its access rules, and a new guest gets the
        defaults.
        """
        try:
            key = base64.b64decode(str(fields.get("key", "")), validate=True)
        except binascii.Error:
            key = b""
        try:
            rest = {**fields, "key": key, "address": str(address)}
            access = GuestAccess.parse(rest.pop("allow", before.access.texts if before else ["default"]))
            return parse_guest(rest | access.document)
        except ValueError as error:
            raise NetworkError(str(error)) from None

    def _check_key(self, name: str, key: bytes) -> None:
        """Raise NetworkError if a WireGuard guest's public key is already in use or was removed by another node."""
        me = self._host.identity.peer_id
        name_of = self.delegation.name_of
        for node, entry in self._host.published(VPN_TOPIC).items():
            if entry.get("key") == key:
                raise NetworkError(f"the public key belongs to the node {name_of(node)}. Generate a new key")
        for node, admitted in self._admitted().items():
            for other, peer in admitted.items():
                if peer.key == key and (node, other) != (me, name):
                    raise NetworkError(
                        f"the public key is already used by the WireGuard guest {other!r}, on node {name_of(node)}"
                    )
        if me.public_key + key in dismissed(self._host.published(GUESTS_TOPIC)):
            raise NetworkError(
                "a WireGuard guest with this public key was removed on another node while this node was offline. "
                "Generate a new key"
            )

    def _remove(self, name: str) -> dict[str, Any]:
        own = self.own_peers()
        if name not in own and (removed := self._find_on_offline_node(name)):
            self._publish(own, removed)
            return {"name": name}
        self._find(name)
        self._publish({other: peer for other, peer in own.items() if other != name})
        self._host.release(self._node.pool, name)
        return {"name": name}

    def _find_on_offline_node(self, name: str) -> bytes | None:
        """Return the ID of the named WireGuard guest if the node that added the guest is offline, or else None.

        Publishing this ID in the ledger removes the guest.
        """
        alive = {link.peer for link in self._host.links() if link.alive}
        others = ((node, admitted[name]) for node, admitted in self._admitted().items() if name in admitted)
        return next((node.public_key + peer.key for node, peer in others if node not in alive), None)

    def _publish(self, own: Mapping[str, Guest], removed: bytes | None = None) -> None:
        """Publish this node's WireGuard guests in the ledger.

        The entry also lists the guests of other nodes that this node has removed.
        """
        before = self._host.published(GUESTS_TOPIC).get(self._host.identity.peer_id, {})
        gone = [*([removed] if removed else []), *before.get("dismissed", ())][:MAX_DISMISSED]
        value = {
            **write_guests({name: peer.document for name, peer in own.items()}),
            **({"dismissed": gone} if gone else {}),
        }
        self._host.publish(GUESTS_TOPIC, value if own or gone else None)

    def _find(self, name: str) -> Guest:
        own = self.own_peers()
        if name in own:
            return own[name]
        for node, admitted in self._admitted().items():
            if name in admitted:
                owner = self.delegation.name_of(node)
                raise NetworkError(
                    f"the WireGuard guest {name!r} was added on node {owner}. Run "
                    f"this command on that node, or through `kairos bridge` with: --via {shlex.quote(owner)}"
                )
        known = sorted({other for admitted in self._admitted().values() for other in admitted})
        raise NetworkError(f"no WireGuard guest is named {name!r}; guests: {', '.join(known[:MAX_GUESTS]) or 'none'}")

    def _answer(self, name: str, peer: Guest) -> dict[str, Any]:
        """Return the data for a WireGuard guest's wg-quick file. It is secret, since it has the pre-shared key."""
        ula = self._node.ula
        nodes = self._nodes(peer)
        return {
            "name": name,
            "key": base64.b64encode(peer.key).decode(),
            "addresses": [
                f"{peer.address}/{self._node.pool.prefixlen}",
                *([f"{ula_address(ula, peer.address)}/{ula.prefixlen}"] if ula is not None else []),
            ],
            "mtu": self._node.mtu,
            "keepalive": peer.keepalive,
            "endpoint": peer.endpoint,
            "allow": peer.access.texts,
            "routes": [str(route) for route in peer.routes],
            "psk": base64.b64encode(guest_psk(self._node.secret, peer.key)).decode(),
            "nodes": nodes,
            **({"dns": servers} if (servers := self._dns_servers(peer, nodes)) else {}),
        }

    def _dns_servers(self, guest: Guest, nodes: Sequence[Mapping[str, Any]]) -> list[str]:
        """Return up to two nodes that resolve all names for a guest. A router keeps its own DNS servers.

        Live nodes come first, and then those with a public address, which a phone also reaches away from home.
        """
        if guest.routes or not guest.access.may_use_dns:
            return []
        leases = self._host.leases(self._node.pool)
        dead = {link.peer for link in self._host.links() if not link.alive}
        servers = [node for node in nodes if node["dns"]]
        servers.sort(key=lambda node: (leases[_address_of(node)] in dead, not _is_public(node), _is_ipv6(node)))
        return [str(_address_of(node)) for node in servers[:2]]

    def _nodes(self, guest: Guest) -> list[dict[str, Any]]:
        """Return the nodes that publish an endpoint, sorted by VPN address: name, key, endpoint and allowed IPs.

        `dns` says whether a node resolves all names for guests. Bridges are temporary, so only the bridge that has
        added the WireGuard guest is included.
        """
        names = names_of(self._host)
        found = []
        leases = self._host.leases(self._node.pool)
        dns_servers = self._host.published("names")
        for address, holder in sorted(leases.items()):
            if self.delegation.is_bridge(holder) and holder != leases.get(guest.address):
                continue
            published = self._host.published(VPN_TOPIC).get(holder, {})
            entry = parse_entry(published)
            hosts = [host for host in entry.hosts if _is_address(host)] if entry is not None else []
            if entry is not None and entry.port and hosts and published.get("address") == str(address):
                host = _host_for_guests(hosts, read_ip_versions(published)[0])
                node: dict[str, Any] = {
                    "name": names.get(holder, holder.short),
                    "key": base64.b64encode(entry.key).decode(),
                }
                node["dns"] = dns_servers.get(holder, {}).get("guests") is True
                node["endpoint"] = str(Address(host, entry.port))
                found.append({**node, "allowed": self._allowed(address, entry)})
        return found

    def _allowed(self, address: IPv4Address, entry: VpnEntry) -> list[str]:
        """Return the AllowedIPs of a node: its IPv4 address, and its IPv6 address where it has one."""
        ula = self._node.ula if entry.has_ipv6 else None
        return [f"{address}/32", *([f"{ula_address(ula, address)}/128"] if ula is not None else [])]


def _host_for_guests(hosts: Sequence[str], versions: Container[int]) -> str:
    """Return the address of a node that the most guests can reach. `versions` are those that lead to other sites.

    A public IPv4 address is best. A private one still comes before IPv6, because a home's router blocks connections
    to both, and only the IPv6 prefix changes.
    """

    def rank(host: str) -> tuple[bool, int, bool, bool]:
        address = ip_address(host)
        return address.version not in versions, address.version, not address.is_global, address.is_link_local

    return min(hosts, key=rank)


def _is_ipv6(node: Mapping[str, Any]) -> bool:
    return Address.parse(node["endpoint"]).is_ipv6


def _address_of(node: Mapping[str, Any]) -> IPv4Address:
    """Return the VPN address of a node in a guest's file."""
    return IPv4Network(node["allowed"][0]).network_address


def _is_public(node: Mapping[str, Any]) -> bool:
    """Return True if a node's endpoint in a guest's file is an address of the internet."""
    return ip_address(Address.parse(node["endpoint"]).host).is_global


def _is_address(host: str) -> bool:
    """Return True for an IP address without a zone. Other text could inject commands that wg-quick runs as root."""
    try:
        ip_address(host)
    except ValueError:
        return False
    return "%" not in host


def names_of(host: NetworkHost) -> dict[PeerId, str]:
    """Return the name that each node has published."""
    return {peer: str(entry.get("name", "")) for peer, entry in host.published("peers").items()}


def _valid_guests(entry: Mapping[str, Any]) -> dict[str, Guest]:
    """Return the WireGuard guest devices listed in a node's ledger entry. A malformed entry has none."""
    try:
        return parse_guests(entry)
    except ValueError:
        return {}
