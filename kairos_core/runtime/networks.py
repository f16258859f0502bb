"""Attaches the node to its networks in order, and reattaches the node whenever it loses an address."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, closing
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

from kairos_core.crypto.keyring import Keyring
from kairos_core.errors import AddressTakenError, KairosError
from kairos_core.host import netlink
from kairos_core.interfaces import Network
from kairos_core.model import Attachment
from kairos_core.runtime.gossip_driver import GossipDriver
from kairos_core.runtime.network_host import NodeNetworkHost
from kairos_core.runtime.node_ip import NodeAddress
from kairos_core.runtime.plugin_hosts import BARE, NodeCallbacks

logger = logging.getLogger(__name__)

ATTACH_AGAIN = 5.0
"""Seconds until a network that could not be brought up is tried again."""

LAN_CHECK = 600.0
"""Seconds between two checks of the node IP if the kernel reports no change of an address."""


@dataclass
class Attachments:
    """The network interfaces and addresses that this node has set up so far. `used` is for Kubernetes."""

    used: Attachment | None = None
    lan: tuple[str, ...] = ()  # this machine's address in its LAN, once it is known
    address: str | None = None  # the address to display: in the VPN if there is one
    error: str | None = None
    changed: Callable[[], None] = field(default=lambda: None)
    settle: Callable[[], None] = field(default=lambda: None)
    """Chooses the LAN address again, based on the peers found. Call it before Kubernetes gets the address."""
    subnet: IPv4Network | None = None
    """The range of the VPN that `address` is in, if it is known."""
    missed_address: IPv4Address | None = None
    """The configured address in the VPN, while another machine has it."""


class NetworkRunner:
    """Keeps the networks up until cancelled. In `kairos bridge`, `run` raises AddressTakenError instead of retrying."""

    def __init__(
        self,
        driver: GossipDriver,
        keyring: Keyring,
        networks: Sequence[tuple[Network, bool]],
        state: Path,
        around: NodeCallbacks = BARE,
    ) -> None:
        """Create the runner. `networks` has the network plugins in order, each with True if Kubernetes uses it."""
        self.attachments = Attachments(changed=driver.wake, settle=self._settle)
        self._callbacks = around
        self._driver = driver
        self._keyring = keyring
        self._networks = networks
        self._state = state
        self.node_address = NodeAddress(driver, state, around.goes_on, around.wanted_addresses)
        self._given: tuple[Attachment, str | None] | None = None  # the attachment, and the address to display
        self._host: NodeNetworkHost | None = None
        self._lacks_lan = False  # attached without a LAN, with the address of an earlier run

    def new_host(self) -> NodeNetworkHost:
        """Return a new object through which a network plugin uses this node."""
        return NodeNetworkHost(self._driver, self._keyring, self._state, self._callbacks)

    async def run(self) -> None:
        async with self.node_address.writer:
            await self._keep_attached()

    async def _keep_attached(self) -> None:
        while True:
            host = self._host = self.new_host()
            try:
                async with AsyncExitStack() as stack:
                    await self._enter(stack, host)
                    await self._guard(host)
                if host.is_outdated:
                    continue
                if not host.must_move:
                    logger.warning("another node holds this node's VPN address now")
                self._set(None, None, None)
            except KairosError as error:
                if isinstance(error, AddressTakenError) and self._callbacks.leases and self._callbacks.leases.is_bridge:
                    raise
                if str(error) != self.attachments.error:
                    logger.error("%s", error)
                self._set(None, None, str(error))
                await asyncio.sleep(ATTACH_AGAIN)
            except Exception as error:  # a plugin bug must not stop the node
                logger.exception("a network failed")
                self._set(None, None, f"a network failed with {error!r}; see the agent's log")
                await asyncio.sleep(ATTACH_AGAIN)

    async def _guard(self, host: NodeNetworkHost) -> None:
        """Wait until the networks must be attached again. Meanwhile, follow changes of the LAN address."""
        follower = asyncio.create_task(self._follow_lan())
        try:
            await host.guard()
        finally:
            follower.cancel()

    async def _follow_lan(self) -> None:
        """If DHCP changes the LAN address that Kubernetes uses, pass the new address to Kubernetes and to the peers."""
        with closing(netlink.Monitor()) as monitor:
            while self._lacks_lan and self._given is not None:
                if (found := self.node_address.choose()).node_ip:
                    self._lacks_lan = False
                    self._complete(found)
                else:
                    await monitor.wait(LAN_CHECK)
            while (used := self.attachments.used) is not None and used.node_ip in self.attachments.lan:
                if lan := self.node_address.successor(used):
                    logger.warning(
                        "the node IP %s is no longer on this machine; Kubernetes now uses %s", used.node_ip, lan.node_ip
                    )
                    self.node_address.keep(lan)
                    self._complete(lan)
                await monitor.wait(LAN_CHECK)

    async def _enter(self, stack: AsyncExitStack, host: NodeNetworkHost) -> None:
        used = Attachment()
        address = None
        for network, is_used in self._networks:
            attachment = await stack.enter_async_context(network.attach(host))
            if address is None and attachment.node_ip:
                address = attachment.node_ip
                self.attachments.subnet = self._join_vpn(host, network, address)
            used = used.merged(attachment) if is_used else used
        self.attachments.missed_address = host.missed_address
        lan = self.node_address.choose()
        if lan.node_ip is None and used.interface and used.node_ip:
            # Kubernetes uses the VPN. Its certificate keeps the last LAN address, because a change restarts it.
            lan = Attachment(node_ip=self.node_address.last_used() or None)
        if lan.node_ip is None:
            lan = await self._lan()
        self._lacks_lan = lan.interface is None
        self._given = used, address
        self._complete(lan)

    def _join_vpn(self, host: NodeNetworkHost, network: Network, node_ip: str) -> IPv4Network | None:
        """Give an overlay's address a lease if the plugin has taken none. Return the VPN's subnet, if it is known."""
        try:
            address = IPv4Address(node_ip)
        except ValueError:  # only IPv4 addresses have leases
            return None
        if pool := host.pool_of(address):
            return pool
        if network not in self._callbacks.overlays:
            return None
        host.announce(address)
        return _subnet_of(address, self._callbacks.vpn_subnet)

    def _complete(self, lan: Attachment) -> None:
        """Combine the node's LAN address with the addresses from its network plugins, and store the result."""
        assert self._given is not None
        used, address = self._given
        self.attachments.lan = (lan.node_ip,) if lan.node_ip else ()
        if used.interface is None or used.node_ip is None:
            used = used.merged(lan)
        self._set(used, address or lan.node_ip, None)

    def _settle(self) -> None:
        if self._given is None:
            return
        if self._host is not None and self._host.must_move:  # Kubernetes must not start with the old address
            self._host.renew()
            self._set(None, None, None)
        elif self.node_address.is_outdated():
            lan = self.node_address.choose()
            if lan.node_ip and (lan.node_ip,) != self.attachments.lan:
                self._complete(lan)
        elif self.attachments.lan:
            self.node_address.keep(Attachment(node_ip=self.attachments.lan[0]))

    async def _lan(self) -> Attachment:
        """Wait until this machine has a LAN address, and return the LAN attachment."""
        while True:
            lan = self.node_address.choose()
            if lan.node_ip is not None:
                return lan
            if self.attachments.error is None:
                self._set(None, None, "no interface has a LAN address yet; plug in a cable or start DHCP")
            await asyncio.sleep(1.0)

    def _set(self, used: Attachment | None, address: str | None, error: str | None) -> None:
        if used is None:
            self._given = None
        self.attachments.used = used
        self.attachments.address = address
        self.attachments.error = error
        self.attachments.changed()


def _subnet_of(address: IPv4Address, configured: IPv4Network | None) -> IPv4Network | None:
    """Return the larger of the configured subnet and the interface's. Some overlays, like Tailscale, assign a /32."""
    own = (each for each in netlink.interface_addresses() if each.own.ip == address and not each.is_lone)
    subnets = [IPv4Network(each.own.network) for each in own]
    if configured is not None and address in configured:
        subnets.append(configured)
    return max(subnets, key=lambda subnet: subnet.num_addresses, default=None)
