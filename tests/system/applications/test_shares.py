"""Two clusters with the same token share a Service.

The fake k3s has no kube-proxy, so the test listens on the node port and connects to the EndpointSlice's address.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from typing import Any

import pytest

from kairos_testing.agents import Network, launch, until
from kairos_testing.k3s import install_fake_k3s
from kairos_testing.lab import Lab, Machine

pytestmark = [pytest.mark.system, pytest.mark.timeout(300)]

SERVICE = "{apiVersion: v1, kind: Service, metadata: {name: db}, spec: {selector: {app: db}, ports: [{port: 5432}]}}"
SERVER = "import socket, sys; socket.create_server(('', int(sys.argv[1]))).accept()[0].sendall(b'home')"
CLIENT = """
import socket, sys, time
while (connection := socket.socket()).connect_ex((sys.argv[1], int(sys.argv[2]))):
    time.sleep(0.1)
print(connection.recv(9).decode())
"""


async def objects(machine: Machine, kind: str, namespace: str, count: int) -> list[Any]:
    """Wait until a namespace has this many objects of a kind, and return them."""
    async with asyncio.timeout(60):
        while True:
            found = json.loads((await machine.run("k3s", "kubectl", "get", kind, "-n", namespace)).stdout)["items"]
            if len(found) == count:
                return found
            await asyncio.sleep(0.3)


@pytest.mark.smoke("shares")
async def test_a_service_labelled_for_sharing_is_reachable_from_another_cluster(lab: Lab) -> None:
    install_fake_k3s(lab.programs)
    home, shop, network = await lab.add("home-1"), await lab.add("shop-1"), Network.new(1)
    agents = [*await launch([home], network, network_id="home"), *await launch([shop], network, network_id="shop")]
    await until(agents, lambda seen: all(each["me"]["engine"] == "ready" for each in seen), 120, "two clusters")
    home.path("/run/db.yaml").write_text(SERVICE)
    await home.run("k3s", "kubectl", "create", "-f", "/run/db.yaml")

    await home.run("k3s", "kubectl", "label", "service", "db", "kairos.io/share=yes")
    labelled = time.monotonic()
    (endpoints,) = await objects(shop, "endpointslices", "home", 1)
    _, entrance = await objects(home, "services", "default", 2)
    await home.start(sys.executable, "-c", SERVER, str(entrance["spec"]["ports"][0]["nodePort"]))
    address, port = endpoints["endpoints"][0]["addresses"][0], endpoints["ports"][0]["port"]
    assert (await shop.run(sys.executable, "-c", CLIENT, address, str(port))).stdout == "home\n"
    print(f"db.home answers at {address}:{port}, {time.monotonic() - labelled:.1f} s after the label")
    assert "by other clusters: 1" in (await shop.run("kairos", "doctor", check=False)).stdout

    await home.run("k3s", "kubectl", "label", "service", "db", "kairos.io/share-")
    unlabelled = time.monotonic()
    await objects(shop, "services", "home", 0)
    gone = time.monotonic() - unlabelled
    print(f"db.home is gone {gone:.1f} s after the label")
    assert gone < 10
    await objects(shop, "endpointslices", "home", 0)
    await objects(home, "services", "default", 1)
