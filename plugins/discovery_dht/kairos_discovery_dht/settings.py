"""The DHT settings. `kairos_core` also reads these settings, and validates the addresses in them."""

from __future__ import annotations

from kairos_core import Settings, setting


class DhtSettings(Settings):
    """The DHT settings in the configuration section `p2p`."""

    disable_dht: bool = setting(default=False, description="Disable the DHT; find peers in the local network only.")
    bootstrap: tuple[str, ...] = setting(
        default=(),
        description="Nodes (HOST:PORT) of a private DHT, the same on every node; empty: the public DHT (extension).",
    )
