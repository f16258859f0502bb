"""The questions that `kairos doctor` asks the running agent or bridge."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from kairos_app.api.client import ApiClient
from kairos_app.cli.bridges.arrivals import await_arrivals
from kairos_app.health.operator_keys import ADDING_A_KEY
from kairos_core.errors import KairosError
from kairos_core.model import Command, Finding, Remedy, Severity


def read_findings(client: ApiClient) -> list[dict[str, Any]]:
    """Return the findings of the agent or bridge, once it knows which machines are offline. Raises ControlError."""
    findings: list[dict[str, Any]] = client.get("doctor")
    if findings and findings[0]["verdict"] != "ok" and is_bridge(client):
        await_arrivals(client, client.status())
        return list(client.get("doctor"))
    return findings


def is_bridge(client: ApiClient) -> bool:
    """Return True if a bridge answers instead of an agent."""
    try:
        return bool(client.status()["me"]["kind"] == "operator")
    except KairosError:
        return False


def waiting_guest_port(client: ApiClient) -> int:
    """Return the UDP port of the running VPN if a WireGuard guest is not connected to it, or else 0."""
    with suppress(KairosError):  # the agent's own findings say why
        for name in client.status().get("networks", ()):
            state = client.get("networks", name)
            guests = (member for member in state.get("members", ()) if member.get("kind") == "guest")
            # A router with a fixed endpoint connects through a closed firewall, because the node sends first.
            if any(guest.get("state") != "up" for guest in guests):
                return int(state.get("port", 0))
    return 0


def examine_operator_key(client: ApiClient) -> Iterator[Finding]:
    """Note what an operator key would add. Having none is a valid choice, so the status and the dashboard do not."""
    with suppress(KairosError):  # another check reports an agent that does not answer
        orders = client.get("orders")
        if orders["operator"] is None and not orders["disagreement"]:  # otherwise the agent reports who has one
            yield Finding(
                "operator key",
                Severity.NOTE,
                "this network has none, so anyone with its token has full control. With a key, you can "
                "revoke a stolen machine",
                Remedy(
                    f"follow {ADDING_A_KEY}, which begins with: ",
                    Command("kairos operator create"),
                ),
                code="no-operator-key",
            )
