"""The plugin's routes in the agent's HTTP API. A bridge answers them too."""

from __future__ import annotations

import asyncio
from typing import Any

from kairos_app.api.route import Call, Route, json_response
from kairos_apps.listing import applications, responsible_master


async def _applications(call: Call) -> Any:
    host = call.control.job_host()
    if host is None:
        return json_response([])
    if call.query.get("details", "0") in ("0", "false"):
        return json_response([each.to_json() for each in applications(host)])
    from kairos_apps.report_requests import read_reports  # noqa: PLC0415 - an idle agent never needs it

    reports = await read_reports(host, call.query.get("host", ""))
    # Encoding 2,000 reports takes 40 ms.
    return await asyncio.to_thread(lambda: json_response([each.to_json() for each in reports]))


async def _link(call: Call) -> Any:
    from kairos_apps.proxy.links import create_link  # noqa: PLC0415 - an idle agent never needs it

    return await create_link(call)


async def _authority_key(call: Call) -> Any:
    host = call.control.job_host()
    return json_response({"key": str(responsible_master(host)[1].get("key", "")) if host else ""})


ROUTES = (
    Route(
        "GET",
        "/api/v1/apps",
        _applications,
        "The applications below .kairos",
        list[dict[str, Any]],
        details=(
            "Lists the Ingress hosts below `.kairos`, each with `host`, `url`, `has_certificate`, "
            "`service` and `addresses`."
        ),
    ),
    Route(
        "POST",
        "/api/v1/apps/{host}/link",
        _link,
        "Get a link that works on this machine",
        dict[str, str],
        details=(
            "Returns the `url` of an application's first page. A bridge that cannot resolve the host "
            "starts a local proxy, which stops after 30 minutes without use."
        ),
    ),
    Route(
        "GET",
        "/api/v1/https",
        _authority_key,
        "The public key of the cluster's CA",
        dict[str, str],
        details=(
            "Returns the public `key` of the cluster's CA, in PEM format. It is empty until HTTPS is "
            "enabled and a master is ready."
        ),
    ),
)
