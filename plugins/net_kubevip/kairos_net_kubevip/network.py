"""The network plugin `kubevip`. It provides an API server endpoint, a node IP and manifests, but no interface."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from ipaddress import IPv4Address

from kairos_core import Attachment, Finding, Manifest, Network, NetworkError, NetworkHost
from kairos_net_kubevip.arp import owner_of
from kairos_net_kubevip.claims import TOPIC, claim_of, disagreements, named_interface
from kairos_net_kubevip.interfaces import Interface, carrier_of, default_interface
from kairos_net_kubevip.manifests import manifests_of
from kairos_net_kubevip.settings import Ip, KubeVipSettings

log = logging.getLogger("kairos.network.kubevip")


class KubeVip(Network):
    """Uses kube-vip to keep the API server reachable at one LAN address that moves between masters."""

    def __init__(self, settings: KubeVipSettings | None = None) -> None:
        self._settings = settings or KubeVipSettings()
        self._host: NetworkHost | None = None

    def preview(self) -> Attachment:
        """Return what `attach` would provide on this machine, without sending ARP probes or downloading a manifest."""
        settings = self._settings
        if not settings.is_enabled:
            return Attachment()
        try:
            interface, own = carrier_of(settings.addresses[0], settings.interface)
            node_ip = str(own.ip) if own else None
        except NetworkError:  # the configured interface is missing here, but the plan may be for another machine
            interface = settings.interface
            node_ip = f"<the address of {settings.interface}>"
        downloaded = f"# from {settings.manifest_url.partition('?')[0]}\n" if settings.manifest_url else None
        manifests = manifests_of(settings, named_interface(settings, interface, default_interface()), downloaded)
        return Attachment(interface, node_ip, str(settings.addresses[0]), manifests)

    def examine(self) -> Sequence[Finding]:
        """Return a finding for each node whose elastic IP or required interface differs from this node's. Return no
        findings while the plugin is not running."""
        return (
            tuple(disagreements(self._host.cluster_entries(TOPIC), self._host.identity.peer_id)) if self._host else ()
        )

    @asynccontextmanager
    async def attach(self, host: NetworkHost) -> AsyncIterator[Attachment]:
        """Check the elastic IP. If one is configured, provide the API endpoint, node IP and kube-vip manifests.

        Raises NetworkError on entry: another host uses the address, the configured interface is missing or
        has no address, or the manifest cannot be fetched.
        """
        if not self._settings.is_enabled:
            self._retire(host)
            yield Attachment()
            return
        eip = self._settings.addresses[0]
        interface, own = carrier_of(eip, self._settings.interface)
        named = named_interface(self._settings, interface, default_interface())
        await self._claim(host, interface, own, claim_of(self._settings, named))
        manifests = await self._manifests(host, named)
        # Otherwise Kubernetes would use the elastic IP as the node IP (kube-vip issue 741).
        node_ip = str(own.ip) if own else None
        self._host = host
        try:
            for finding in self.examine():
                log.warning("%s: %s", finding.message, finding.remedy)
            yield Attachment(interface, node_ip, endpoint=str(eip), manifests=manifests)
        finally:
            self._host = None

    def _retire(self, host: NetworkHost) -> None:
        if self._settings.enable and not self._settings.eip:
            log.warning("kubevip.enable is true, but kubevip.eip is empty: no elastic IP is configured")
        if host.identity.peer_id in host.cluster_entries(TOPIC):
            host.publish(TOPIC, None)

    async def _claim(
        self, host: NetworkHost, interface: str | None, own: Interface | None, claim: dict[str, str]
    ) -> None:
        eip = self._settings.addresses[0]
        if own is not None and own.ip == eip:
            raise NetworkError(
                f"kubevip.eip {eip} is already the address of this machine's interface {interface!r}. Choose a free "
                "address of the LAN, outside the range of its DHCP server"
            )
        # Once any node has claimed the address, the host that replies is one of our masters (after a restart, or when a
        # master joins). A routed address is never announced by ARP. Neither case needs a probe.
        is_ours = claim["eip"] in (value.get("eip") for value in host.cluster_entries(TOPIC).values())
        if not is_ours and interface is not None and not self._settings.is_routed:
            for ip in self._settings.addresses:
                await _require_free(ip, interface)
        host.publish(TOPIC, claim)

    async def _manifests(self, host: NetworkHost, interface: str | None) -> tuple[Manifest, ...]:
        url = self._settings.manifest_url
        if not url:
            return manifests_of(self._settings, interface)
        from kairos_net_kubevip.download import fetch_manifest  # noqa: PLC0415 - rarely needed, and slow to import

        downloaded = await fetch_manifest(url, host.state_directory, self._settings.manifest_sha256)
        return manifests_of(self._settings, interface, downloaded)


async def _require_free(ip: Ip, interface: str) -> None:
    if not isinstance(ip, IPv4Address):
        return  # IPv6 duplicate address detection runs when kube-vip adds the address (RFC 4862, section 5.4)
    owner = await owner_of(ip, interface)
    if owner is not None:
        raise NetworkError(
            f"kubevip.eip {ip} is in use: the host with the MAC address {owner} answers on {interface!r}. "
            "Choose a free address of the LAN, outside the range of its DHCP server, or turn that host off"
        )
