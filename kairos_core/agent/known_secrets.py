"""Collects the secrets of this machine. Logs and support bundles hide the same values."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from kairos_core.agent.assembly import make_engine
from kairos_core.config import Config
from kairos_core.crypto.token import parse_token
from kairos_core.errors import KairosError
from kairos_core.host.redaction import secrets_in, with_parts
from kairos_core.registry.registry import PluginRegistry


def known_secrets(config: Config) -> set[str]:
    """Return every secret value of a configuration, including those inside its token. Raises KairosError."""
    token = parse_token(config.p2p.network_token.get_secret_value()) if config.p2p else None
    return with_parts(secrets_in(config) | secrets_in(token))


def engine_secrets(config: Config | None, plugins: PluginRegistry) -> set[str]:
    """Return the secrets that the log of the installed Kubernetes hides. Must not be called in an event loop."""
    with suppress(KairosError):  # whoever cannot read them cannot read that log either
        engine = make_engine(config, plugins)
        if engine is not None and (service := asyncio.run(engine.service())) is not None:
            return with_parts(service.secrets())
    return set()
