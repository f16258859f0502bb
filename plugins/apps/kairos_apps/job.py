"""The jobs `apps` and `private-ports`. They load their code only on the machines that need it."""
# ruff: noqa: PLC0415

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_address
from typing import Any

from kairos_apps.listing import applications, responsible_master
from kairos_apps.settings import AppSettings
from kairos_core import ControlError, Finding, Job, JobHost, Severity
from kairos_core.host.lan_addresses import lan_addresses
from kairos_sdk.text import clean

MARKER = "private-ports"
"""A file in the state directory: the nftables table may be loaded. Without it, a start never runs nft."""


class AppsJob(Job):
    """On a master, publishes the Ingresses and renews their certificates. Every member reports the problems."""

    def __init__(self) -> None:
        self._host: JobHost | None = None

    async def run(self, host: JobHost) -> None:
        self._host = host
        if host.is_bridge:
            return
        await host.wait_until(lambda: host.kubeconfig)
        from kairos_apps.master import IngressPublisher

        await IngressPublisher(host).run()

    def examine(self) -> Sequence[Finding]:
        with suppress(TypeError, ValueError):
            problems = responsible_master(self._host)[1].get("problems", ()) if self._host else ()
            texts = ((clean(message, 400), clean(remedy, 400)) for message, remedy in problems)
            return [Finding("applications", Severity.NOTE, message, remedy) for message, remedy in texts]
        return ()


async def answer_request(host: JobHost, request: Mapping[str, Any]) -> Mapping[str, Any]:
    """Answer a request for the reports on the applications. Raises KairosError."""
    raise ControlError("it does not watch the applications")


class PrivatePortsJob(Job):
    """Closes the web ports outside the VPN, or warns while they are open on a public address."""

    def __init__(self, settings: AppSettings | None = None) -> None:
        self._is_private = (settings or AppSettings()).private
        self._host: JobHost | None = None

    async def run(self, host: JobHost) -> None:
        if host.is_bridge:  # it must not touch the table of an agent on the same machine
            return
        self._host, marker = host, host.state_directory / MARKER
        if self._is_private:
            from kairos_apps.private_ports import keep_ports_closed

            marker.touch()
            await keep_ports_closed(host)
        elif marker.exists():
            self.remove()
            marker.unlink()

    def examine(self) -> Sequence[Finding]:
        if self._is_private or self._host is None or not applications(self._host):
            return ()
        if not (public := [each.host for each in lan_addresses() if ip_address(each.host).is_global]):
            return ()
        message = f"the applications may be open to the Internet, on ports 80 and 443 of {public[0]}"
        return (Finding("web ports", Severity.NOTE, message, "set p2p.apps.private: true and restart the agent"),)

    def remove(self) -> Sequence[str]:
        from kairos_apps.private_ports import open_ports

        return open_ports()
