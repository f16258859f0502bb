"""The relay settings. `kairos_core` also reads `p2p.relays`, and validates the addresses in it."""

from __future__ import annotations

from kairos_core import Settings, setting


class RelaySettings(Settings):
    """The relay settings in the configuration section `p2p`."""

    relays: tuple[str, ...] = setting(
        default=(), description="Relays (HOST:PORT) for nodes that cannot connect directly (extension)."
    )
