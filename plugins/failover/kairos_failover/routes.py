"""The plugin's route in the agent's HTTP API. A bridge answers it too."""

from __future__ import annotations

from typing import Any

from kairos_app.api.route import Call, Route, json_response


async def _risks(call: Call) -> Any:
    from kairos_failover.risk_requests import read_findings  # noqa: PLC0415 - an idle agent never needs it
    from kairos_failover.risks import document_of  # noqa: PLC0415

    host = call.control.job_host()
    findings = await read_findings(host, call.query.get("machine", "")[:253]) if host else []
    return json_response(list(map(document_of, findings)))


ROUTES = (
    Route(
        "GET",
        "/api/v1/loss-risks",
        _risks,
        "The effects of losing a machine",
        list[dict[str, Any]],
        details=(
            "Asks a master what the loss of a machine would stop, and returns findings. "
            "`?machine=NAME` selects one machine. The list is empty if no master answers."
        ),
    ),
)
