"""The section `p2p.apps`."""

from __future__ import annotations

from kairos_core import Settings, setting


class AppSettings(Settings):
    """The section `p2p.apps`."""

    private: bool = setting(
        default=False, description="Open ports 80 and 443, LoadBalancer Services and host ports only to the VPN."
    )
