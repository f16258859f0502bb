"""The public DHT of BitTorrent: where a node enters it, and the variable by which a machine stays out of it."""

from __future__ import annotations

from collections.abc import Mapping

VARIABLE = "KAIROS_PUBLIC_DHT"
"""An environment variable of the agent. Any value but `on` keeps the agent from asking a public node, or DNS for one:
so a misspelt `off` does too."""

ENTRIES = ("dht.libtorrent.org:25401", "dht.transmissionbt.com:6881", "router.bt.ouinet.work:6881")
"""Hosts that name some nodes of the DHT to whoever asks, run by libtorrent, Transmission and Ouinet."""

FORMER_ENTRIES = ("dht.libtorrent.org:25401", "dht.transmissionbt.com:6881", "router.bittorrent.com:6881")
"""How older versions name the public DHT in their saved contacts. The last host no longer answers."""


def is_allowed(environment: Mapping[str, str]) -> bool:
    """Say whether this machine may enter the public DHT: everything that asks a public host asks here before."""
    return environment.get(VARIABLE, "").strip().lower() in ("", "on")
