"""The packet processing that is offloaded to the kernel (TSO, USO, GSO, GRO) and to CPU instructions (AES)."""

from __future__ import annotations

import os
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Offloads:
    """Flags that show which kernel offloads are in use.

    In a Configure message, the flags show which offloads are allowed. Each offload is tested at startup.

    A missing offload only costs speed: the data plane then segments, merges or sends packets itself. Only tests need to
    disable one.
    """

    vnet: bool = True
    """Packets of the TUN device have a virtio header (IFF_VNET_HDR)."""
    tso: bool = True
    """The TUN device passes TCP super-packets, and packets without checksum (TUN_F_TSO4, TUN_F_TSO6)."""
    uso: bool = True
    """The TUN device passes UDP super-packets in both directions (TUN_F_USO4, TUN_F_USO6: Linux 6.2)."""
    gso: bool = True
    """One send to the UDP socket carries many datagrams (UDP_SEGMENT: Linux 4.18)."""
    gro: bool = True
    """One receive from the UDP socket returns many datagrams (UDP_GRO: Linux 5.0)."""
    aes: bool = True
    """This node encrypts with AES-256-GCM if true, otherwise with ChaCha20-Poly1305. It can decrypt both."""

    @property
    def cipher(self) -> str:
        return "aes-256-gcm" if self.aes else "chacha20-poly1305"


def has_aes(cpuinfo: str | os.PathLike[str] = "/proc/cpuinfo") -> bool:
    """Return True if the CPU has AES instructions (`flags` on x86, `Features` on ARM)."""
    try:
        with open(cpuinfo) as file:  # pathlib would cost the data plane 0.4 MB
            lines = file.readlines()
    except OSError:
        return False
    return any("aes" in line.split() for line in lines if line.startswith(("flags", "Features")))
