"""The section `p2p.transport` of the configuration."""

from __future__ import annotations

from ipaddress import ip_address
from typing import Annotated

from kairos_core import After, Settings, setting

DEFAULT_PORT = 7373
EVERY_ADDRESS = "::"


def _are_addresses(listen: tuple[str, ...]) -> tuple[str, ...]:
    for text in listen:
        try:
            ip_address(text)
        except ValueError:
            raise ValueError(
                f"{text!r} is not an IP address. List addresses of this machine, such as 10.0.0.4 or ::"
            ) from None
    return listen


class TlsSettings(Settings):
    """The port and the addresses that the transport listens on. TCP and UDP use the same port on all addresses."""

    port: int | None = setting(
        default=None,
        ge=0,
        le=65535,
        description=f"TCP and UDP port. 0: any free port. Unset: {DEFAULT_PORT}, or any free port if that is in use.",
    )
    listen: Annotated[tuple[str, ...], After(_are_addresses)] = setting(
        default=(EVERY_ADDRESS,),
        min_length=1,
        max_length=16,
        description="Addresses to listen on. `::` means all, including IPv4 unless an IPv4 address is listed.",
    )
