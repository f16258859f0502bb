"""The built-in plugin `forward`: the commands `kairos forward` and `kairos expose`, and their peer services."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

from kairos_core import Address, JobHost, PeerService, PortRanges, Register, Settings, Stream, hookimpl

if TYPE_CHECKING:
    import socket
    from collections.abc import Sequence

    import click

    from kairos_app.api.route import Route
    from kairos_app.builtin.forward.client import ForwardClient
    from kairos_app.builtin.forward.server import ForwardServer
    from kairos_app.builtin.forward.services import ServiceServer


class ForwardSettings(Settings):
    """The `p2p` setting that limits which ports peers may forward to. The core validates and documents this setting."""

    incoming_forwards: Any = "all"


def _allowed_ports(settings: ForwardSettings) -> PortRanges:
    ports = settings.incoming_forwards
    if ports == "all":
        return PortRanges.parse(("1-65535",))
    return PortRanges.parse(() if ports == "none" else ports)


class ForwardService(PeerService):
    """The peer service for port forwarding. Its code is imported on first use, because most nodes never need it."""

    def __init__(self, settings: ForwardSettings) -> None:
        self._ports = _allowed_ports(settings)
        self._server: ForwardServer | None = None
        self._client: ForwardClient | None = None

    @property
    def is_in_use(self) -> bool:
        """Whether `run_client` has an open connection."""
        return self._client is not None and self._client.is_in_use

    @property
    def client_problem(self) -> str:
        """Why `run_client` cannot forward a connection now, or "" if it can."""
        if self._client is None:
            return "the forward is starting"
        return "" if self._client.is_connected else self._client.last_error

    async def serve(self, stream: Stream, host: JobHost) -> None:
        from kairos_app.builtin.forward.server import ForwardServer  # noqa: PLC0415

        self._server = self._server or ForwardServer(host, self._ports)
        await self._server.serve(stream)

    async def run_client(self, host: JobHost, remote: Address, listener: socket.socket) -> None:
        """Forward a listener's connections until cancelled. Rootless `kairos bridge` uses this to reach Kubernetes."""
        from kairos_app.builtin.forward.client import ForwardClient  # noqa: PLC0415

        client = self._client = ForwardClient(remote, host)
        await client.run(await client.reach(None), listener)


class ServiceForwarding(PeerService):
    """The peer service for forwards to Kubernetes Services. Its code is also imported on first use."""

    def __init__(self, settings: ForwardSettings) -> None:
        self._ports = _allowed_ports(settings)
        self._server: ServiceServer | None = None

    async def serve(self, stream: Stream, host: JobHost) -> None:
        from kairos_app.builtin.forward.services import ServiceServer  # noqa: PLC0415

        self._server = self._server or ServiceServer(host, self._ports)
        await self._server.serve(stream)


@hookimpl
def register_peer_service(register: Register[PeerService]) -> None:
    register("forward", ForwardService, settings=ForwardSettings, section="p2p")
    register("forward-service", ServiceForwarding, settings=ForwardSettings, section="p2p")


@hookimpl
def register_routes(register: Register[Sequence[Route]]) -> None:
    register("forward", lambda: import_module("kairos_app.builtin.forward.routes").ROUTES)


@hookimpl
def register_commands(register: Register[click.Command]) -> None:
    register("forward", lambda: import_module("kairos_app.builtin.forward.command").forward)
    register("expose", lambda: import_module("kairos_app.builtin.forward.expose").expose)
