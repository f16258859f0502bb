"""The API route that lists the network's DNS names."""

from __future__ import annotations

from typing import Any

from kairos_app.api.route import Call, Route, json_response


async def _names(call: Call) -> Any:
    from kairos_names.applications import application_records  # noqa: PLC0415 - keeps the agent's start fast
    from kairos_names.masters import master_addresses, with_masters  # noqa: PLC0415
    from kairos_names.zone import RECORDS, describe_names  # noqa: PLC0415

    host = call.control.job_host()
    if host is None:
        return json_response([])
    signed = host.signed_values(RECORDS)
    applications = application_records(host)
    rows, _ = describe_names(host.members(), host.me.cluster, host.values(""), signed, applications)
    return json_response(with_masters(rows, master_addresses(host)))


ROUTES = (Route("GET", "/api/v1/names", _names, "The DNS names of the network", list[dict[str, Any]]),)
