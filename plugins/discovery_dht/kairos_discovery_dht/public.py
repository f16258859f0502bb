"""Lists the bootstrap hosts of BitTorrent's public DHT, and reads the environment variable that disables that DHT."""

from __future__ import annotations

from collections.abc import Mapping

VARIABLE = "KAIROS_PUBLIC_DHT"
"""An environment variable of the agent. Any value except `on`, even a misspelt `off`, disables all queries to the
public DHT and the DNS lookups for it."""

ENTRIES = ("dht.libtorrent.org:25401", "dht.transmissionbt.com:6881", "router.bt.ouinet.work:6881")
"""The public bootstrap hosts, run by libtorrent, Transmission and Ouinet."""

FORMER_ENTRIES = ("dht.libtorrent.org:25401", "dht.transmissionbt.com:6881", "router.bittorrent.com:6881")
"""The bootstrap hosts in contact files of older versions. The last one no longer answers."""


def is_allowed(environment: Mapping[str, str]) -> bool:
    """Return True if this machine may use the public DHT. Check this before contacting any public host."""
    return environment.get(VARIABLE, "").strip().lower() in ("", "on")
