"""One network namespace for all agents, each with its own port on the loopback interface.

This measures only the software: no bridge, ARP or distance. The loopback has Ethernet's MTU. The benchmark also runs in
a PID namespace, so the kernel kills all its processes when it exits.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from dataclasses import dataclass

_INSIDE = "KAIROS_BENCH_INSIDE"

_RULES = """
table inet arena
delete table inet arena
table inet arena {{
{counters}
  chain sent {{
    type filter hook output priority 0;
{counts}
  }}
  chain received {{
    type filter hook input priority 0;
{losses}
  }}
}}
"""


@dataclass(frozen=True, slots=True)
class Ports:
    """The port range of the Kairos agents or of the serf agents. Traffic is counted and dropped by port range."""

    name: str
    first: int
    last: int

    def of(self, number: int) -> int:
        """Return the port of an agent. Raises ValueError if the range has too few ports."""
        if not self.first <= self.first + number <= self.last:
            raise ValueError(
                f"the port range {self.name} has no port for agent {number}: the range is {self.first} to {self.last}"
            )
        return self.first + number


def enter() -> None:
    """Re-execute this script in new network and PID namespaces, unless it already runs in them."""
    if os.environ.get(_INSIDE) == "1":
        _run("ip", "link", "set", "lo", "mtu", "1500", "up")
        return
    if os.geteuid() != 0:
        sys.exit("this benchmark needs root to create network namespaces. Run: sudo ./run bench NAME")
    os.environ[_INSIDE] = "1"
    words = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc", sys.executable, *sys.argv]
    os.execvp(words[0], words)


class Wire:
    """Byte counters and packet loss on the loopback interface."""

    def __init__(self, *kinds: Ports) -> None:
        self._kinds = kinds
        self.lose(0)

    def lose(self, percent: int) -> None:
        """Drop this percentage of the packets to or from an agent's port, and reset the counters."""
        counters = "".join(f"  counter {kind.name} {{ }}\n" for kind in self._kinds)
        rules = [
            (f"th {side} {kind.first}-{kind.last}", kind.name) for kind in self._kinds for side in ("sport", "dport")
        ]
        counts = "".join(
            f"    meta l4proto {{ tcp, udp }} {match} counter name {name} accept\n" for match, name in rules
        )
        chance = "drop" if percent >= 100 else f"numgen random mod 100 < {percent} drop"
        losses = "".join(f"    meta l4proto {{ tcp, udp }} {match} goto chance\n" for match, _ in rules)
        text = _RULES.format(counters=counters, counts=counts, losses=losses if percent else "")
        if percent:
            # Use a separate chain: a packet between two agents matches two rules, but must be drawn only once.
            text = text.replace("  chain sent", f"  chain chance {{ {chance}\n  }}\n  chain sent", 1)
        _run("nft", "-f", "-", stdin=text)

    def sent(self) -> dict[str, int]:
        """Return the bytes that the Kairos agents and the serf agents have sent so far, including IP headers."""
        found = json.loads(_run("nft", "-j", "list", "counters", "table", "inet", "arena"))["nftables"]
        return {each["counter"]["name"]: int(each["counter"]["bytes"]) for each in found if "counter" in each}


def _run(*words: str, stdin: str | None = None) -> str:
    return subprocess.run(words, input=stdin, check=True, capture_output=True, text=True).stdout
