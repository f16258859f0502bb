"""Runs miniupnpd, which many home routers have, on a router of a lab's `Internet`. Only UPnP is turned on."""

from __future__ import annotations

import asyncio
import time

from kairos_testing.lab.internet import Internet, Site
from kairos_testing.lab.namespaces import LabError
from kairos_testing.lab.process import Process

START_TIMEOUT = 60.0

_SUBNET = "192.0.1"
"""miniupnpd maps no port of an address that is reserved for tests. These exist only in the lab, which has no uplink."""

_CONFIGURATION = """
ext_ifname=eth0
listening_ip=inside
enable_natpmp=no
enable_upnp=yes
secure_mode=yes
upnp_table_name=upnp
upnp_nat_table_name=upnp
upnp_forward_chain=allowed
upnp_nat_chain=mapped
upnp_nat_postrouting_chain=outgoing
uuid=00000000-0000-0000-0000-000000000000
"""

_RULES = """
table inet upnp { }
delete table inet upnp
table inet upnp {
    chain allowed { }
    chain mapped { }
    chain outgoing { }
    chain prerouting { type nat hook prerouting priority -100; jump mapped; }
}
"""


async def serve_upnp(internet: Internet, site: Site) -> Process:
    """Start miniupnpd without any mapping. The first call changes the router's external address. Raises LabError."""
    router = site.router
    if not router.ipv4.startswith(f"{_SUBNET}."):
        number = router.ipv4.split(".")[2]
        router.ipv4 = f"{_SUBNET}.{number}"
        await site.disconnect()
        await router.run("ip", "address", "add", router.ipv4, "dev", "eth0")
        await router.run("ip", "route", "add", "default", "via", f"198.19.{number}.1", "dev", "eth0", "onlink")
        await internet.backbone.run("ip", "route", "add", router.ipv4, "dev", f"port-{number}")
    router.path("/run/upnp.nft").write_text(_RULES)
    router.path("/run/miniupnpd.conf").write_text(_CONFIGURATION)
    await router.run("nft", "-f", "/run/upnp.nft")
    server = await router.start("miniupnpd", "-d", "-f", "/run/miniupnpd.conf", "-P", "/run/miniupnpd.pid")
    deadline = time.monotonic() + START_TIMEOUT
    while not (await router.run("ss", "-Hlun", "sport", "1900")).stdout:
        if not server.is_running or time.monotonic() > deadline:
            raise LabError(f"miniupnpd did not start:\n{server.last_lines()}")
        await asyncio.sleep(0.1)
    return server
