"""The section `p2p.apps`."""

from __future__ import annotations

from kairos_core import Settings, setting


class AppSettings(Settings):
    """The section `p2p.apps`."""

    private: bool | None = setting(
        default=None,
        description="Who reaches Ingresses, LoadBalancer Services and host ports. True: the VPN; false: the internet "
        "too; unset: the VPN and private addresses.",
    )
