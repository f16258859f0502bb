"""Chooses and saves the node IP that Kubernetes uses when there is no VPN.

Until Kubernetes starts here, the choice follows the discovered peers, which show the interface that reaches the other
nodes. After that, the address is saved in the file `lan-address` and reused across restarts: a change would restart
Kubernetes, and etcd would not recognize a master at a new address. It changes only if its interface loses it and gets
another.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable
from functools import partial
from ipaddress import ip_address
from pathlib import Path

from kairos_core.config import Config
from kairos_core.host.damaged_files import read_intact
from kairos_core.host.files import write_whole
from kairos_core.host.lan_addresses import attachment_of, lan_addresses, lan_attachment, lan_attachment_of
from kairos_core.host.threads import BackgroundWriter
from kairos_core.interfaces.service_settings import ServiceSettings
from kairos_core.ledger.buckets import REPORTS
from kairos_core.model import Address, Attachment, PeerId
from kairos_core.runtime.gossip_driver import GossipDriver

logger = logging.getLogger(__name__)

LOOKED_AT = 8
"""How many peers are examined to find the interface that reaches the other nodes. More makes the choice more reliable.
"""

_FILE = "lan-address"
_NODE_IP = re.compile(r"(?:--?node-ip|(?<!\S)-i)[= ]+[\"']?([0-9a-fA-F.:]{2,45})")


class NodeAddress:
    """The LAN address of this machine that Kubernetes uses."""

    def __init__(
        self, driver: GossipDriver, state: Path, is_in_use: Callable[[], bool], wanted: tuple[str, ...] = ()
    ) -> None:
        """Set up the choice of node IP. `is_in_use` returns True if Kubernetes is running here, or is about to."""
        self.wanted = wanted
        """The `--node-ip` addresses from the configured Kubernetes arguments."""
        self.writer = BackgroundWriter()
        self._driver = driver
        self._file = state / _FILE
        self._is_in_use = is_in_use
        self._kept: str | None = None
        self._seen: frozenset[PeerId] | None = None  # the live peers at the last choice

    def choose(self) -> Attachment:
        """Return the LAN interface and node IP to use; empty if the machine has no address yet."""
        self._seen = self._driver.gossip.membership.alive_peers
        wanted = (attachment for host in self.wanted if (attachment := attachment_of(host)).interface)
        chosen = next(wanted, None) or lan_attachment_of(self._kept or self._remembered())
        if chosen.interface is None:
            chosen = lan_attachment(self._towards())
        self.keep(chosen)
        return chosen

    def last_used(self) -> str:
        """Return the LAN address that this machine had when it last ran Kubernetes, or ""."""
        return self._kept or saved_node_ip(self._file.parent)

    def is_outdated(self) -> bool:
        """Return True if the node IP must be chosen again because the live peers have changed.

        Once Kubernetes uses the node IP, this returns False.
        """
        return self._driver.gossip.membership.alive_peers is not self._seen and not self._is_in_use()

    def successor(self, current: Attachment) -> Attachment | None:
        """Return a replacement for the node IP if that IP is no longer on this machine, as after a new DHCP lease.

        The replacement is another address of the same interface.
        """
        if current.node_ip is None or attachment_of(current.node_ip).interface:
            return None
        is_ipv6 = ":" in current.node_ip
        for each in lan_addresses():
            is_subnet = each.network is not None and each.network.num_addresses > 1  # not an elastic IP
            is_like = each.interface == current.interface and (":" in each.host) == is_ipv6
            if is_like and is_subnet and not ip_address(each.host).is_link_local:
                return Attachment(each.interface, each.host)
        return None

    def keep(self, attachment: Attachment) -> None:
        """Save the node IP to disk once Kubernetes uses it."""
        if attachment.node_ip and attachment.node_ip != self._kept and self._is_in_use():
            self._kept = attachment.node_ip
            self.writer.submit(partial(self._save, attachment.node_ip))

    def _save(self, node_ip: str) -> None:
        if node_ip == saved_node_ip(self._file.parent):
            return
        try:
            write_whole(self._file, node_ip.encode())
        except OSError as error:
            logger.warning("cannot write %s: %s. The node IP may change at the next restart", self._file, error)

    def _remembered(self) -> str:
        """Return the node IP that the agent gave to Kubernetes in its previous run, or ""."""
        return saved_node_ip(self._file.parent) or self._reported()

    def _reported(self) -> str:
        """Return the node IP from this node's last status report in the ledger, or "" if a peer now has that IP.

        A state directory may lack the file with the node IP.
        """
        report = self._driver.get(REPORTS, str(self._driver.me))
        content = report.content if report is not None and isinstance(report.content, dict) else {}
        host = str(content.get("address", "")) if content.get("engine") in ("starting", "ready") else ""
        return "" if any(address.host == host for address in self._towards()) else host

    def _towards(self) -> list[Address]:
        """Return the addresses of the live peers or, if there are none, of the peers in the saved ledger."""
        membership = self._driver.gossip.membership
        members = membership.alive() or list(membership.members.values())
        return [address for member in members[:LOOKED_AT] for address in member.candidates]


def saved_node_ip(state: Path) -> str:
    """Return the node IP that an agent has saved in a state directory, or ""."""
    try:
        return read_intact(state / _FILE).decode()[:64].strip()
    except OSError, ValueError:
        return ""


def wanted_addresses(config: Config) -> tuple[str, ...]:
    """Return the `--node-ip` addresses in the Kubernetes arguments, in the order of their configuration sections."""
    blocks = (block.in_force for block in config.settings.values() if isinstance(block, ServiceSettings))
    return tuple(dict.fromkeys(host for block in blocks for host in _NODE_IP.findall(" ".join(block.args))))
