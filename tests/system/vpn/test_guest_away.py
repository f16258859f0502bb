"""A WireGuard guest outside the nodes' network resolves names through a port that the router forwards."""

import pytest

from kairos_testing.agents import Network, install_engine, launch
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from kairos_testing.lab.site import INSIDE, add_site
from tests.system.sites.test_nat_traversal import router_of
from tests.system.vpn.test_wireguard_guests import join

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(300)]

FORWARD = f"""
add table ip forwarded; add chain ip forwarded in {{ type nat hook prerouting priority -110; }}
add rule ip forwarded in iifname eth0 udp dport 7400 dnat to {INSIDE}:7376
"""


async def test_a_public_endpoint_replaces_the_warning_and_works_from_outside(lab: Lab) -> None:
    install_engine(lab)
    node = await add_site(lab, "home")
    node.path("/etc/resolv.conf").write_text("nameserver 127.0.0.9\n")  # a node needs one to serve guests
    await launch([node], Network.new(1), dns=True, minimum_nodes=1, vpn={"port": 7376})
    add = ("kairos", "vpn", "peer", "add", "phone", "--generate-key", "--keepalive", "5", "--yes")

    async def warns() -> None:
        if "--public-endpoint" not in (said := (await node.run(*add)).stderr):
            raise LabError(said)

    await eventually(warns, 90)
    router = router_of(lab, "home")
    await router.run("nft", FORWARD)
    mistyped = await node.run(*add, f"--public-endpoint=hmoe={router.ipv4}:7400", check=False)
    assert (mistyped.code, mistyped.stdout) == (1, "")

    added = await node.run(*add, f"--public-endpoint=home={router.ipv4}:7400")

    assert added.stderr == ""
    phone = await lab.add("phone")
    await join(phone, added.stdout)
    await eventually(lambda: phone.run("ping", "-c1", "-W2", "home.kairos"), 60)
