"""Parses cloud-config text into a frozen `Config`. No I/O.

`parse_config` and `config_schema` need pydantic and a YAML parser, but `Config` does not. So those two functions are
imported on first use.
"""

from collections.abc import Callable
from importlib import import_module
from typing import TYPE_CHECKING, Any

from kairos_core.config.hostname import plain_hostname, render_hostname
from kairos_core.config.sections import P2P, Auto, Config, Ha, K3s, KubeVip, Plugins, Vpn

if TYPE_CHECKING:
    from kairos_core.config.parse import parse_config

    config_schema: Callable[..., dict[str, Any]]

__all__ = [
    "P2P",
    "Auto",
    "Config",
    "Ha",
    "K3s",
    "KubeVip",
    "Plugins",
    "Vpn",
    "config_schema",
    "parse_config",
    "plain_hostname",
    "render_hostname",
]


def __getattr__(name: str) -> Any:
    """Import `parse_config` or `config_schema` at its first use (PEP 562)."""
    if name == "parse_config":
        from kairos_core.config.parse import parse_config  # noqa: PLC0415

        return parse_config
    if name == "config_schema":
        return import_module("kairos_app.cli.configuration.config_schema").config_schema
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
