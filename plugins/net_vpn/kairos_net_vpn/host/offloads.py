"""Offloads: which work of the packet path the kernel (TSO, USO, GSO, GRO) and the processor (AES) take over."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True)
class Offloads:
    """The offloads in use; in the message Configure, those allowed. The data plane tries each when it starts.

    A missing offload costs speed only: the data plane then segments, merges or sends packets one by one itself. Only
    tests have a reason to forbid one.
    """

    vnet: bool = True
    """Packets of the TUN device have a virtio header (IFF_VNET_HDR)."""
    tso: bool = True
    """The TUN device passes TCP super-packets, and packets without checksum (TUN_F_TSO4, TUN_F_TSO6)."""
    uso: bool = True
    """The TUN device passes and takes UDP super-packets (TUN_F_USO4, TUN_F_USO6: Linux 6.2)."""
    gso: bool = True
    """One send to the UDP socket carries many datagrams (UDP_SEGMENT: Linux 4.18)."""
    gro: bool = True
    """One receive from the UDP socket returns many datagrams (UDP_GRO: Linux 5.0)."""
    aes: bool = True
    """This node seals records with AES-256-GCM, else with ChaCha20-Poly1305. It opens both."""

    @property
    def cipher(self) -> str:
        return "aes-256-gcm" if self.aes else "chacha20-poly1305"


def has_aes(cpuinfo: Path = Path("/proc/cpuinfo")) -> bool:
    """Say whether the processor has instructions for AES: `flags` on x86, `Features` on ARM."""
    try:
        lines = cpuinfo.read_text().splitlines()
    except OSError:
        return False
    return any("aes" in line.split() for line in lines if line.startswith(("flags", "Features")))
