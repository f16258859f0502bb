"""Parses cloud-config text into a frozen `Config`. No I/O.

`parse_config` needs pydantic and a YAML parser, but `Config` does not. So that function is imported on first use.
"""

from typing import TYPE_CHECKING, Any

from kairos_core.config.sections import Config

if TYPE_CHECKING:
    from kairos_core.config.parse import parse_config as parse_config

__all__ = ["Config"]


def __getattr__(name: str) -> Any:
    """Import `parse_config` at its first use (PEP 562)."""
    if name == "parse_config":
        from kairos_core.config.parse import parse_config  # noqa: PLC0415

        return parse_config
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
