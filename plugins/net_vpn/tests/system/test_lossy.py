"""A TCP stream over a path with 1 % frame loss. `./run bench timings retransmits` measures TCP's retransmissions."""

from __future__ import annotations

import re
import subprocess
import sys
from typing import Any

import pytest

# Marked thorough, because it depends on TCP's real timers. test_retransmit_requests.py covers this in virtual time.
pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(300)]

BLOCKS = 60
"""Blocks to send, of 180 datagrams each. 108 of these datagrams are lost."""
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


def test_a_tcp_stream_arrives_intact_despite_one_percent_frame_loss(lab: Any, run: Any) -> None:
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
    digest, _ = stream(alice, bob, BLOCKS, pace)
    assert digest == expected
    assert losses(lab, run) > BLOCKS, "too few datagrams were lost for a meaningful test"
    assert not bob.status["drops"].keys() & {"vpn_unseal", "vpn_malformed", "vpn_tun_refused"}


def losses(lab: Any, run: Any) -> int:
    """Return how many datagrams the path has lost."""
    counted = run("ip", "netns", "exec", lab.switch, "nft", "list", "counter", "netdev", "course", "lost")
    return int(re.findall(r"packets (\d+)", counted)[0])
