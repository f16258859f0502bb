"""Nodes of the mainline DHT, by libtorrent: `python mainline.py COUNT`. A test runs it on a machine of the lab.

Node number N has the address 198.18.N.1 (RFC 2544: such addresses are for tests), which the machine must have, and
port 6881; the first has the port of `dht.libtorrent.org`. It prints `ready` once they know each other, and goes on
until it is killed.
"""

import sys
import time

import libtorrent

QUIET = {"enable_upnp": False, "enable_natpmp": False, "enable_lsd": False, "enable_ip_notifier": False}
"""Turns off the libtorrent defaults that would contact outside hosts."""

PORTS = {1: 25401}


def address(number: int) -> tuple[str, int]:
    return f"198.18.{number}.1", PORTS.get(number, 6881)


def session(number: int) -> libtorrent.session:
    return libtorrent.session(
        QUIET
        | {
            "listen_interfaces": "{}:{}".format(*address(number)),
            "dht_bootstrap_nodes": "" if number == 1 else "{}:{}".format(*address(1)),
            "enable_dht": True,
            "alert_mask": libtorrent.alert.category_t.stats_notification,
        }
    )


def known(sessions: list[libtorrent.session]) -> list[int]:
    """Return the size of each node's routing table."""
    for each in sessions:
        each.post_session_stats()
    time.sleep(0.2)
    alerts = (alert for each in sessions for alert in each.pop_alerts())
    return [alert.values["dht.dht_nodes"] for alert in alerts if hasattr(alert, "values")]


def main() -> None:
    count = int(sys.argv[1])
    sessions = [session(number) for number in range(1, count + 1)]
    for number, each in enumerate(sessions):
        for step in (1, 2, 5, 11, 17):  # a bootstrap node is never added to a routing table, so add others
            each.add_dht_node(address((number + step) % count + 1))
    while min(known(sessions), default=0) < min(count - 1, 8):
        time.sleep(0.3)
    print("ready", flush=True)
    time.sleep(3600)


main()
