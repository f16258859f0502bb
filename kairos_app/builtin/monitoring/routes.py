"""The API route that returns the scrape targets and the bearer token for Prometheus."""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import ip_address
from typing import Any

from starlette.responses import Response

from kairos_app.api.route import Call, Route, json_response
from kairos_app.builtin.monitoring.job import NAME, MetricsJob
from kairos_core import Address, ControlError
from kairos_core.cluster.machine_names import unique_names


async def _scrape_settings(call: Call) -> Response:
    job = call.control.job(NAME)
    if not isinstance(job, MetricsJob):
        raise ControlError(f"this agent does not run the job {NAME!r}. Add the job to p2p.plugins.jobs")
    if job.host is None:
        raise ControlError("the agent is still starting. Try again in a few seconds")
    published = job.host.cluster_entries(NAME)
    nodes = [each for each in call.control.machines() if each.kind == "node"]
    names = unique_names({each.peer: each.name for each in nodes})  # the same names as in kairos_machine_state
    nodes = [each for each in nodes if each.state != "removed"]
    targets = {each.peer: target for each in nodes if (target := _target(published.get(each.peer, {})))}
    if not targets:
        raise ControlError(
            "no machine serves metrics to Prometheus. Set p2p.metrics.enable to true on the machines, for example "
            "with kairos apply"
        )
    may_know_token = job.settings.token is not None or job.host.me.peer in targets
    if not may_know_token and any(published[peer].get("has_custom_token") for peer in targets):
        raise ControlError(
            "the nodes use p2p.metrics.token, which this agent does not have. Run this command on a node"
        )
    rows = [{"name": names[each.peer], "target": targets.get(each.peer)} for each in nodes]
    return json_response({"token": job.token(job.host), "machines": rows})


def _target(entry: Mapping[str, Any]) -> str | None:
    """Return the `IP:PORT` that a machine has published, or None if the ledger entry is missing or invalid."""
    address = entry.get("address")
    port = entry.get("port")
    if not isinstance(address, str) or type(port) is not int or not 0 < port < 65536:
        return None
    try:
        return str(Address(str(ip_address(address.partition("%")[0])), port))
    except ValueError:
        return None


ROUTES = (
    Route(
        "GET",
        "/api/v1/prometheus",
        _scrape_settings,
        "The bearer token and the scrape targets for Prometheus",
        dict[str, Any],
        is_secret=True,
        details=(
            'Returns the read-only `token` for scraping, and `machines`: `[{"name", "target"}]`. The '
            "request needs the API token."
        ),
    ),
)
