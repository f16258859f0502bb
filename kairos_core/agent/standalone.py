"""Creates a private one-node network for a machine that runs Kubernetes without a `p2p` block."""

from __future__ import annotations

import hashlib
import hmac
import secrets
from dataclasses import replace
from itertools import count

from kairos_core.config import Config
from kairos_core.config.sections import P2P, Auto, Plugins, Vpn
from kairos_core.crypto.token import format_token, new_token
from kairos_core.interfaces.service_settings import ServiceSettings
from kairos_core.registry.builtin_names import without_network_defaults
from kairos_core.registry.providers import Kind
from kairos_core.registry.registry import PluginRegistry
from kairos_core.settings import SecretStr


def with_network(config: Config, installed: PluginRegistry, secret: bytes | None = None) -> Config:
    """Add a `p2p` block if the configuration enables Kubernetes without one. Otherwise return it unchanged.

    Without the block, `k3s.enabled: true` runs k3s on this machine alone, as Kairos does. The agent only works as a
    node of a network, so the machine gets a network of one node: without discovery and VPN, and with a token derived
    from `secret`, which only this machine knows. Without a secret the token is random each time: enough for a preview,
    not to run.
    """
    engine = _enabled_engine(config, installed) if config.p2p is None else None
    if engine is None:
        return config
    secret = secret or secrets.token_bytes(32)
    numbers = count()

    def pick(alphabet: str) -> str:
        digest = hmac.digest(secret, b"kairos alone %d" % next(numbers), hashlib.sha256)
        return alphabet[int.from_bytes(digest) % len(alphabet)]

    return replace(
        config,
        settings=without_network_defaults(config.settings),
        p2p=P2P(
            network_token=SecretStr(format_token(new_token(pick))),
            auto=Auto(enable=False),
            minimum_nodes=1,
            dns=False,
            vpn=Vpn(create=False),
            plugins=Plugins(discovery=(), engine=engine),
        ),
    )


def _enabled_engine(config: Config, installed: PluginRegistry) -> str | None:
    """Return the name of the first engine whose configuration block is enabled."""
    for provider in installed.offers(Kind.ENGINE).values():
        blocks = (config.settings.get(section) for section in provider.sections)
        if any(isinstance(block, ServiceSettings) and block.enabled for block in blocks):
            return provider.name
    return None
