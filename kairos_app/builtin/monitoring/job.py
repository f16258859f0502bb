"""The section `p2p.metrics`, and the background job that keeps the metrics port open."""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import AsyncExitStack
from ipaddress import ip_address
from typing import Annotated

from kairos_core import After, Job, JobHost, SecretStr, Settings, interface_addresses, setting
from kairos_core.host.lan_interfaces import is_lan_interface
from kairos_core.interfaces.job import ReservedPort

NAME = "monitoring"
"""The name of the job, and of the ledger topic in which each machine publishes the address of its metrics port."""


def _check_address(text: str) -> str:
    try:
        return text and str(ip_address(text))
    except ValueError:
        raise ValueError("expected an IP address without a port, such as 0.0.0.0") from None


def _check_token(token: SecretStr) -> SecretStr:
    if not re.fullmatch(r"[\w.~+/=-]{20,200}", token.get_secret_value(), re.ASCII):
        raise ValueError("expected 20 to 200 letters and digits. To generate a token, run: openssl rand -hex 32")
    return token


class MetricsSettings(Settings):
    """The section `p2p.metrics`."""

    enable: bool = setting(default=False, description="Serve /metrics to Prometheus, on a separate read-only port.")
    address: Annotated[str, After(_check_address)] = setting(
        default="", description="The IP address to listen on; 0.0.0.0 includes the LAN. Default: the VPN address."
    )
    port: int = setting(default=7375, ge=1, le=65535, description="The TCP port of /metrics.")
    token: Annotated[SecretStr, After(_check_token)] | None = setting(
        default=None, description="The bearer token for /metrics. Default: derived from the network token."
    )


class MetricsJob(Job):
    """Serves /metrics on a separate TCP port of a node if `p2p.metrics.enable` is true. Otherwise the job ends."""

    def __init__(self, settings: MetricsSettings) -> None:
        self.settings = settings
        self.host: JobHost | None = None

    def token(self, host: JobHost) -> str:
        """Return the bearer token of the metrics port. The network token cannot be computed from the default token."""
        configured = self.settings.token
        return configured.get_secret_value() if configured else host.network_secret("metrics token").hex()

    def reserved_ports(self) -> Sequence[ReservedPort]:
        return [ReservedPort(f"{self.settings.port}/tcp", "metrics")] if self.settings.enable else []

    async def run(self, host: JobHost) -> None:
        self.host = host
        settings = self.settings
        if not settings.enable or host.is_bridge:  # a bridge often reads the nodes' cloud-config
            host.publish(NAME, None)
            return
        from kairos_app.builtin.monitoring.server import serve_metrics  # noqa: PLC0415 - most agents never need it

        bound = None
        async with AsyncExitStack() as server:
            async for _ in host.changes():
                address = settings.address or host.me.address
                if address is None:
                    continue
                if address != bound:
                    await server.aclose()
                    serving = serve_metrics(address, settings.port, self.token(host), host.api_socket)
                    await server.enter_async_context(serving)
                    bound = address
                target = {"address": _target_address(address) or host.me.address, "port": settings.port}
                host.publish(NAME, {**target, "has_custom_token": settings.token is not None})


def _target_address(listening: str) -> str | None:
    """Return the address that Prometheus should scrape. For 0.0.0.0 or ::, return this machine's LAN address."""
    address = ip_address(listening)
    if not address.is_unspecified:
        return listening
    usable = (each for each in interface_addresses() if each.has_global_scope and each.is_stable)
    lan = [each for each in usable if each.own.version == address.version and is_lan_interface(each.interface)]
    # A /32 address may be an elastic IP, which moves between machines.
    return str(min(lan, key=lambda each: each.is_lone).own.ip) if lan else None
