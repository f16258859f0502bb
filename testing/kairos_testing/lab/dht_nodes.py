"""Runs the nodes of a lab's DHT: `python -m kairos_testing.lab.dht_nodes`. Prints `ready` once they know each other.

They are libtorrent's, like most nodes of the public DHT, with its default limits: an address that sends one of them 50
datagrams in ten seconds is ignored for five minutes.
"""

from __future__ import annotations

import signal
import time
from typing import Any

from kairos_testing.lab.dht import NODES, addresses_of

_QUIET = {"enable_upnp": False, "enable_natpmp": False, "enable_lsd": False, "enable_ip_notifier": False}
"""Turns off the defaults of libtorrent that would contact other hosts."""

_STEPS = (1, 2, 5, 11, 17)
"""Each node is introduced to the nodes that are this far ahead of it."""

_ENOUGH = 16
"""Entries of a routing table with which a node is ready: eight for each IP version."""


def main() -> None:
    import libtorrent

    sessions = []
    for number in range(1, NODES + 1):
        settings: Any = {
            **_QUIET,
            "listen_interfaces": ",".join(map(str, addresses_of(number))),
            "dht_bootstrap_nodes": "" if number == 1 else ",".join(map(str, addresses_of(1))),
            "enable_dht": True,
            "alert_mask": 0,
        }
        sessions.append(libtorrent.session(settings))
    turn = 0
    while min(map(_known_nodes, sessions)) < _ENOUGH:
        for place, session in enumerate(sessions):
            for step in _STEPS:
                for address in addresses_of((place + step + turn) % NODES + 1):
                    session.add_dht_node((address.host, address.port))
        turn += 2
        time.sleep(0.5)
    print("ready", flush=True)
    signal.pause()


def _known_nodes(session: Any) -> int:
    session.post_session_stats()
    session.wait_for_alert(1000)
    return sum(alert.values["dht.dht_nodes"] for alert in session.pop_alerts() if hasattr(alert, "values"))


if __name__ == "__main__":
    main()
