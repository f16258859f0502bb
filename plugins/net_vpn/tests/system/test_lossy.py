"""A TCP stream over a path with 1 % frame loss: the VPN hides most of the losses from TCP."""

from __future__ import annotations

import re
import subprocess
import sys
from typing import Any

import pytest

# Marked thorough, because it depends on TCP's real timers. test_retransmit_requests.py covers this in virtual time.
pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(300)]

BLOCKS = 60
"""Blocks per round, of 180 datagrams each. 108 of these datagrams are lost."""
ROUNDS = 5
"""The maximum number of rounds. One of them must pass."""
ENOUGH = 2.0
"""The limit for TCP retransmissions per lost datagram. Measured: 0.1 to 0.9, and 5 if the VPN does not retransmit,
because one lost datagram invalidates its whole group."""
PACE = 0.01
"""Seconds between blocks: 200 Mbit/s, or an eighth of this machine's capacity if that is less. Losses must come from
the path, not from CPU overload."""
SEND = """
import random, socket, sys, time
tcp = socket.create_connection((sys.argv[1], 5000), 10)
block = random.Random(1).randbytes(1 << 18)
began = time.monotonic()
for _ in range(int(sys.argv[2])):
    tcp.sendall(block)
    time.sleep(float(sys.argv[3]))
tcp.shutdown(socket.SHUT_WR)
print(tcp.makefile("rb").read().decode(), time.monotonic() - began)
"""
TAKE = """
import hashlib, socket, sys
server = socket.create_server((sys.argv[1], 5000))
print("ready", flush=True)
tcp, _ = server.accept()
digest = hashlib.sha256()
while block := tcp.recv(1 << 18):
    digest.update(block)
tcp.sendall(digest.hexdigest().encode())
"""
EXPECTED = """
import hashlib, random, sys
print(hashlib.sha256(random.Random(1).randbytes(1 << 18) * int(sys.argv[1])).hexdigest())
"""
JOIN = """
import array, fcntl, socket, struct
# ETHTOOL_SGRO of SIOCETHTOOL (linux/ethtool.h): a veth joins what arrives only when it is told to.
value = array.array("I", [0x2C, 1])
with socket.socket() as control:
    fcntl.ioctl(control, 0x8946, struct.pack("16sP16x", b"eth0", value.buffer_info()[0]))
"""
RULES = """table netdev course {
    counter lost { }
    chain cable {
        type filter hook ingress device "p1" priority 0; policy accept;
        meta l4proto udp numgen random mod 1000 < 10 counter name lost drop
    }
}"""


def retransmitted(machine: Any) -> int:
    """Return a machine's count of retransmitted TCP segments (RFC 4022, tcpRetransSegs)."""
    names, values = re.findall(r"^Tcp: (.*)$", machine.run("cat", "/proc/net/snmp"), re.MULTILINE)
    return int(dict(zip(names.split(), values.split(), strict=True))["RetransSegs"])


def stream(alice: Any, bob: Any, blocks: int, pace: float) -> tuple[str, float]:
    """Send a number of blocks. Return the digest of the received data, and the duration in seconds."""
    taking = subprocess.Popen(
        ["ip", "netns", "exec", bob.namespace, sys.executable, "-c", TAKE, bob.address],
        stdout=subprocess.PIPE,
        text=True,
    )
    try:
        assert taking.stdout is not None
        assert taking.stdout.readline() == "ready\n"
        digest, seconds = alice.python(SEND, bob.address, str(blocks), str(pace)).split()
    finally:
        taking.kill()
        taking.wait(10)
        taking.stdout.close()
    return digest, float(seconds)


def test_one_percent_frame_loss_causes_few_tcp_retransmissions(lab: Any, run: Any) -> None:
    alice, bob = lab.add(), lab.add()
    for machine in (alice, bob):
        machine.run("ip", "link", "set", "eth0", "gso_max_segs", "1")  # so that each loss affects one datagram
        machine.python(JOIN)
        machine.start()
    alice.reaches(bob)
    _, seconds = stream(alice, bob, BLOCKS, 0)
    run("ip", "netns", "exec", lab.switch, "nft", RULES)
    pace = max(PACE, 8 * seconds / BLOCKS)
    expected = alice.python(EXPECTED, str(BLOCKS)).strip()
    shares = []
    # On a busy machine TCP also retransmits late datagrams. That only adds to the count, so the best round is used.
    while len(shares) < ROUNDS and min(shares, default=ENOUGH) >= ENOUGH:
        lost, again = losses(lab, run), retransmitted(alice)
        said, _ = stream(alice, bob, BLOCKS, pace)
        assert said == expected, "all of it came as it was sent"
        lost, again = losses(lab, run) - lost, retransmitted(alice) - again
        assert lost > BLOCKS, "hardly anything was lost, so nothing was tested"
        shares.append(again / lost)
    assert min(shares) < ENOUGH, f"for each datagram that was lost TCP sent so many segments again: {shares}"
    assert not bob.status["drops"].keys() & {"vpn_unseal", "vpn_malformed", "vpn_tun_refused"}


def losses(lab: Any, run: Any) -> int:
    """Return how many datagrams the path has lost."""
    counted = run("ip", "netns", "exec", lab.switch, "nft", "list", "counter", "netdev", "course", "lost")
    return int(re.findall(r"packets (\d+)", counted)[0])
