"""Closing the connections that a Service has led to one server, with real network namespaces and real NAT."""

from __future__ import annotations

import asyncio
import sys

import pytest

from kairos_core import Address
from kairos_sdk.host.service_connections import close_flows, find_redirected
from kairos_testing.lab import Lab

SET_UP = """
echo 1 >/proc/sys/net/ipv4/ip_forward
ip address add 10.1.0.1/32 dev lo
ip address add 10.1.0.2/32 dev lo
ip route add 10.96.0.0/16 dev eth0
for n in 1 2; do
    ip netns add pod-$n
    ip link add veth$n type veth peer name eth0 netns pod-$n
    ip address add 10.244.$n.1/24 dev veth$n
    ip link set veth$n up
    ip -n pod-$n address add 10.244.$n.2/24 dev eth0
    ip -n pod-$n link set eth0 up
    ip -n pod-$n route add default via 10.244.$n.1
done
touch /run/netns/ended
for hook in prerouting output; do
    nft "table ip services { chain $hook { type nat hook $hook priority -100;
        ip daddr 10.96.0.1 tcp sport 40001 dnat to 10.1.0.1:6443;
        ip daddr 10.96.0.1 tcp sport 40002 dnat to 10.1.0.2:6443;
        ip daddr 10.96.0.1 tcp sport 40003 dnat to 10.1.0.1:8443;
    }; }"
done
"""

CLIENTS = """
import os, socket
from kairos_app.load_balancer.failover import _close_clients, _has_clients
from kairos_core import Address
from kairos_sdk.host.linux import enter_network

def connect(port, host="10.96.0.1"):
    return socket.create_connection((host, 443), timeout=20, source_address=("", port))

def state(client):
    return "closed" if client.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) else "open"

servers = [socket.create_server(("", port)) for port in (6443, 8443)]
node = os.open("/proc/self/ns/net", os.O_RDONLY)
sockets = {"node": connect(40001)}
enter_network(os.open("/run/netns/pod-1", os.O_RDONLY))
sockets |= {"pod": connect(40001), "other-host": connect(40002), "other-port": connect(40003)}
enter_network(os.open("/run/netns/pod-2", os.O_RDONLY))
sockets["listener"] = socket.create_server(("", 40001))
enter_network(node)

lost = Address("10.1.0.1", 6443)
print(_has_clients(lost), _has_clients(Address("10.1.0.3", 6443)), _close_clients(lost), _close_clients(lost))
print(*(f"{name}={state(each)}" for name, each in sockets.items()))
"""


@pytest.mark.system
async def test_only_the_connections_that_a_service_has_led_to_the_lost_server_are_closed() -> None:
    async with Lab(1) as lab:
        [node] = lab.machines
        await node.run("sh", "-ec", SET_UP)
        output = await node.run(sys.executable, "-c", CLIENTS)
    assert output.stdout.splitlines() == [
        "True False 2 0",
        "node=closed pod=closed other-host=open other-port=open listener=open",
    ]


async def test_a_host_name_has_no_redirected_connections() -> None:
    flows = await asyncio.to_thread(find_redirected, Address("master.example", 6443))
    assert flows == []
    assert close_flows(flows) == 0
