"""Runs the nodes of a lab's DHT, and prints `ready` once they know each other.

The argument is a JSON list with the `[host, port]` pairs of each node. libtorrent has no wheels for Kairos' Python, so
the system's Python runs this file, which therefore imports nothing of Kairos.

They are libtorrent's, like most nodes of the public DHT, with its default limits: an address that sends one of them 50
datagrams in ten seconds is ignored for five minutes.
"""

from __future__ import annotations

import json
import signal
import sys
import time
from typing import Any

_QUIET = {"enable_upnp": False, "enable_natpmp": False, "enable_lsd": False, "enable_ip_notifier": False}
"""Turns off the defaults of libtorrent that would contact other hosts."""

_STEPS = (1, 2, 5, 11, 17)
"""Each node is introduced to the nodes that are this far ahead of it."""

_ENOUGH = 16
"""Entries of a routing table with which a node is ready: eight for each IP version."""


def main() -> None:
    import libtorrent

    nodes = json.loads(sys.argv[1])
    sessions = []
    for addresses in nodes:
        settings: Any = {
            **_QUIET,
            "listen_interfaces": _endpoints(addresses),
            "dht_bootstrap_nodes": "" if addresses is nodes[0] else _endpoints(nodes[0]),
            "enable_dht": True,
            "alert_mask": 0,
        }
        sessions.append(libtorrent.session(settings))
    turn = 0
    while min(map(_known_nodes, sessions)) < _ENOUGH:
        for place, session in enumerate(sessions):
            for step in _STEPS:
                for host, port in nodes[(place + step + turn) % len(nodes)]:
                    session.add_dht_node((host, port))
        turn += 2
        time.sleep(0.5)
    print("ready", flush=True)
    signal.pause()


def _endpoints(addresses: list[tuple[str, int]]) -> str:
    return ",".join(f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host, port in addresses)


def _known_nodes(session: Any) -> int:
    session.post_session_stats()
    session.wait_for_alert(1000)
    return sum(alert.values["dht.dht_nodes"] for alert in session.pop_alerts() if hasattr(alert, "values"))


if __name__ == "__main__":
    main()
