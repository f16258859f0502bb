"""A minimal Python version of copier.c in `aes` mode.

    python copier_loop.py INTERFACE OUR_IPV4 THEIR_IPV4 PORT

One thread, one record of AES-256-GCM for each packet of the TUN device, sealed and opened in place; one system call
each way. No handshake, no peers, no replay window, no loss recovery, and a hard-coded key.
It is a baseline, not a VPN: no Python tunnel that uses the same system calls can be faster.

A record: magic u32, length u32 of what follows without the tag, number u64 | ciphertext | tag 16, all little endian;
magic, length and the low half of the number are the nonce.
"""

from __future__ import annotations

import fcntl
import os
import select
import socket
import struct
import sys

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

# As in copier.c.
DATAGRAM = 1448
TURN = 64
ROOM = 1 << 17
BUFFER = 8 << 20
TAG = 16
MAGIC = 0x5AA5C33C
HEADER = struct.Struct("<IIQ")
KEY = b"a ruler, not a VPN: known to all"
TUNSETIFF = 0x400454CA
TUNSETOFFLOAD = 0x400454D0
IFF_TUN = 0x0001
IFF_NO_PI = 0x1000
IFF_VNET_HDR = 0x4000
TUN_F_CSUM = 1
TUN_F_TSO4 = 2
TUN_F_TSO6 = 4
UDP_SEGMENT = 103
UDP_GRO = 104
SO_SNDBUFFORCE = 32
SO_RCVBUFFORCE = 33
SEGMENTS = [(socket.IPPROTO_UDP, UDP_SEGMENT, struct.pack("=H", DATAGRAM))]


def open_tun(name: str) -> int:
    """Open a TUN device without UDP segmentation offload (USO), as copier.c does."""
    tun = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(tun, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI | IFF_VNET_HDR))
    fcntl.ioctl(tun, TUNSETOFFLOAD, TUN_F_CSUM | TUN_F_TSO4 | TUN_F_TSO6)
    return tun


def open_udp(ours: str, theirs: str, port: int) -> socket.socket:
    """Return a UDP socket connected to the peer."""
    udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    udp.setsockopt(socket.SOL_SOCKET, SO_SNDBUFFORCE, BUFFER)
    udp.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, BUFFER)
    udp.setsockopt(socket.IPPROTO_UDP, UDP_GRO, 1)
    udp.bind((ours, port))
    udp.connect((theirs, port))
    return udp


def copy(tun: int, udp: socket.socket) -> None:
    """Copy packets forever. The loop is one function, because a Python call costs as much as the copying."""
    cipher = AESGCM(KEY)
    seal = cipher.encrypt_into
    unseal = cipher.decrypt_into
    readv = os.readv
    write = os.write
    send = udp.sendmsg
    receive = udp.recv_into
    pack = HEADER.pack_into
    unpack = HEADER.unpack_from
    going, coming, plain = (memoryview(bytearray(ROOM)) for _ in range(3))
    into = [plain[: ROOM - 16 - TAG]]
    nonce = going[:12]
    opening = coming[:12]
    number = gathered = 0
    poller = select.poll()
    for source in (tun, udp.fileno()):
        poller.register(source, select.POLLIN)
    while True:
        for source, _ in poller.poll():
            try:
                if source == tun:
                    for _ in range(TURN):
                        length = readv(tun, into)
                        pack(going, 0, MAGIC, length, number)
                        number += 1
                        seal(nonce, plain[:length], None, going[16 : 32 + length])
                        send((going[: 32 + length],), SEGMENTS if length > DATAGRAM - 32 else ())
                    continue
                for _ in range(TURN):
                    came = receive(coming[gathered:])
                    if gathered and came >= 16 and unpack(coming, gathered)[0] == MAGIC:  # the previous tail was lost
                        coming[:came] = bytes(coming[gathered : gathered + came])
                        gathered = 0
                    gathered += came
                    magic, length, _ = unpack(coming)
                    if gathered < 16 or magic != MAGIC or length > ROOM // 2:
                        gathered = 0
                    elif gathered >= 32 + length:
                        gathered = 0
                        unseal(opening, coming[16 : 32 + length], None, plain[:length])
                        write(tun, plain[:length])
            except (BlockingIOError, ConnectionRefusedError, InvalidTag):
                continue
            except OSError as error:
                sys.stderr.write(f"{error}\n")


if __name__ == "__main__":
    copy(open_tun(sys.argv[1]), open_udp(*sys.argv[2:4], int(sys.argv[4])))
