"""The routes of EdgeVPN's API, with its PascalCase types and its status codes, so that its clients work.

Two EdgeVPN bugs are not copied: `Connected` and the peer store's `Online` show whether the peer is really alive, and a
failed write returns an error instead of "Announcing". Source: mudler/edgevpn, api/api.go and api/types, as documented
in its docs/reference/api.md.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Mapping
from dataclasses import asdict
from datetime import UTC, datetime
from itertools import chain
from typing import Any

from starlette.responses import Response
from starlette.types import ASGIApp

from kairos_app.api.json_codec import format_json
from kairos_app.api.json_stream import JsonStream, json_table, json_tables
from kairos_app.api.route import Call, Refusal, Route, json_response, read_body
from kairos_app.builtin.edgevpn_api.buckets import DNS, all_entries, entries_of, place_of
from kairos_app.builtin.edgevpn_api.schema import (
    Announced,
    Bandwidth,
    Block,
    DnsRow,
    MachineRow,
    PeerRow,
    ServiceRow,
    Summary,
    UserRow,
)
from kairos_app.control.interface import Control, MachineStatus
from kairos_core import Traffic

_ARCHITECTURES = {
    "x86_64": "amd64",
    "aarch64": "arm64",
    "armv6l": "arm",
    "armv7l": "arm",
    "i386": "386",
    "i686": "386",
    "loongarch64": "loong64",
}
"""Go's architecture names, keyed by the names from uname(2). Source: go.dev/doc/install/source, GOARCH."""


async def _summary(call: Call) -> Response:
    status = call.control.status()
    users, files = (sum(1 for _ in entries_of(call.control, name)) for name in ("users", "files"))
    summary = Summary(
        Files=files,
        Machines=len(status.machines),
        Users=users,
        Services=len(_service_rows(call)),
        BlockChain=status.entries,
        OnChainNodes=sum(machine.alive for machine in status.machines if machine.peer != status.me.peer),
        Peers=len(status.machines),
        NodeID=str(status.me.peer),
    )
    return json_response(asdict(summary))


async def _machines(call: Call) -> Response:
    return json_response([asdict(_machine_row(machine)) for machine in call.control.machines()])


def _machine_row(machine: MachineStatus) -> MachineRow:
    return MachineRow(
        PeerID=str(machine.peer),
        Hostname=machine.name,
        OS=machine.os,
        Arch=_ARCHITECTURES.get(machine.arch, machine.arch),
        Address=machine.address or "",
        Version=machine.version,
        Connected=machine.alive,
        OnChain=machine.alive,
        Online=machine.alive,
    )


async def _nodes(call: Call) -> Response:
    machines = call.control.machines()
    return json_response([{"ID": str(machine.peer), "Online": True} for machine in machines if machine.alive])


async def _peerstore(call: Call) -> Response:
    machines = call.control.machines()
    return json_response([{"ID": str(machine.peer), "Online": machine.alive} for machine in machines])


async def _users(call: Call) -> Response:
    return json_response(_rows(call, "users", ("PeerID", "Timestamp")))


async def _services(call: Call) -> Response:
    return json_response(_service_rows(call))


def _service_rows(call: Call) -> list[dict[str, str]]:
    """Return EdgeVPN's service list: the ledger bucket `services`, plus NAME.CLUSTER for each shared service."""
    shared: dict[str, str] = {}
    for _, peer, entry in call.control.entries("shares"):
        match entry, call.control.value("peers", peer):
            case {"services": dict(services), "current": True}, {"network_id": str(cluster)}:
                shared |= {f"{name}.{cluster}": peer for name in services}
    rows = [{"PeerID": peer, "Name": name} for name, peer in sorted(shared.items())]
    return [*_rows(call, "services", ("PeerID", "Name")), *rows]


async def _files(call: Call) -> Response:
    return json_response(_rows(call, "files", ("PeerID", "Name")))


def _rows(call: Call, bucket: str, names: tuple[str, ...]) -> list[dict[str, str]]:
    """Return those entries of a ledger bucket that have the given fields."""
    rows = [value for _, _, value in entries_of(call.control, bucket) if isinstance(value, Mapping)]
    return [{name: str(row.get(name, "")) for name in names} for row in rows]


async def _dns(call: Call) -> Response:
    rows = [
        {"Regex": regex, "Records": {str(kind): str(value) for kind, value in records.items()}}
        for _, regex, records in entries_of(call.control, DNS)
        if isinstance(records, Mapping)
    ]
    return json_response(rows)


async def _put_dns(call: Call) -> Response:
    match read_body(call):
        case {"Regex": str(regex), "Records": dict(records)} if regex:
            await call.control.put(*place_of(call.control, DNS, regex), records)
            return json_response({"State": "Announcing"})
    raise Refusal(400, "bad_body", 'the body must be {"Regex": "…", "Records": {"A": "1.2.3.4"}}')


def _text(value: Any) -> str:
    """Format a value as JSON text inside a JSON string, because EdgeVPN stores values as text."""
    return format_json(format_json(value))


async def _blockchain(call: Call) -> ASGIApp:
    return JsonStream(_block(call.control))


def _block(control: Control) -> Iterator[str]:
    """Yield the JSON of an EdgeVPN `Block` in pieces. The hash comes last, since it depends on the other fields."""
    head = Block(control.status().entries, datetime.now(UTC).isoformat(), {}, "", PrevHash="")  # a map, not a chain
    before, after = format_json(asdict(head)).split("{}")
    digest = hashlib.sha256()
    yield before
    for part in json_tables(all_entries(control), _text):
        digest.update(part.encode())
        yield part
    yield after.replace('"Hash":""', f'"Hash":"{digest.hexdigest()}"', 1)


async def _ledger(call: Call) -> ASGIApp:
    return JsonStream(json_tables(all_entries(call.control), _text))


async def _bucket(call: Call) -> ASGIApp:
    rows = entries_of(call.control, call.parameters["bucket"])
    first = next(rows, None)
    return json_response(None) if first is None else JsonStream(json_table(chain([first], rows), _text))


def _place(call: Call) -> tuple[str, str]:
    return place_of(call.control, call.parameters["bucket"], call.parameters["key"])


async def _entry(call: Call) -> Response:
    value = call.control.value(*_place(call))
    return json_response("" if value is None else format_json(value))


async def _put(call: Call) -> Response:
    await call.control.put(*_place(call), call.parameters["value"])
    return json_response({"State": "Announcing"})


async def _delete(call: Call) -> Response:
    await call.control.delete(*_place(call))
    return json_response({"State": "Announcing"})


async def _delete_bucket(call: Call) -> Response:
    name = call.parameters["bucket"]
    bucket, prefix = place_of(call.control, name)
    for key in [key for _, key, _ in entries_of(call.control, name)]:
        await call.control.delete(bucket, prefix + key)
    return json_response({"State": "Announcing"})


async def _metrics(call: Call) -> Response:
    return json_response(asdict(_bandwidth(*_counted(call.control.traffic_by_lane()).values())))


async def _metrics_by_peer(call: Call) -> Response:
    carried = {str(peer): traffic for peer, traffic in _counted(call.control.traffic_by_peer()).items()}
    return _bandwidths(carried, call.parameters.get("peer"))


async def _metrics_by_lane(call: Call) -> Response:
    return _bandwidths(_counted(call.control.traffic_by_lane()), call.parameters.get("protocol"))


def _bandwidths(carried: Mapping[str, Traffic], name: str | None) -> Response:
    """Respond with the bandwidth of one peer or protocol, or of all. An unknown one has zero traffic, as in EdgeVPN."""
    if name is not None:
        return json_response(asdict(_bandwidth(carried.get(name, Traffic(0, 0, 0.0, 0.0)))))
    return json_response({each: asdict(_bandwidth(traffic)) for each, traffic in carried.items()})


def _counted[Counted](traffic: Counted | None) -> Counted:
    if traffic is None:  # EdgeVPN also returns 404 without a bandwidth counter
        raise Refusal(404, "not_counted", "this node's transport does not count its traffic", "see /metrics")
    return traffic


def _bandwidth(*parts: Traffic) -> Bandwidth:
    return Bandwidth(
        TotalIn=sum(part.received for part in parts),
        TotalOut=sum(part.sent for part in parts),
        RateIn=sum(part.receive_rate for part in parts),
        RateOut=sum(part.send_rate for part in parts),
    )


_TEXTS = dict[str, str]

OPERATIONS = (
    Route("GET", "/api/summary", _summary, "Counts, and this node's peer id", Summary),
    Route("GET", "/api/machines", _machines, "The nodes of the network", list[MachineRow]),
    Route("GET", "/api/nodes", _nodes, "The live nodes", list[PeerRow]),
    Route("GET", "/api/peerstore", _peerstore, "All known nodes", list[PeerRow]),
    Route("GET", "/api/users", _users, "The bucket users", list[UserRow]),
    Route("GET", "/api/services", _services, "Shared services", list[ServiceRow]),
    Route("GET", "/api/files", _files, "The bucket files", list[ServiceRow]),
    Route("GET", "/api/dns", _dns, "DNS records", list[DnsRow]),
    Route("POST", "/api/dns", _put_dns, "Write DNS records", Announced, DnsRow),
    Route("GET", "/api/blockchain", _blockchain, "The whole ledger in the form of a block", Block),
    Route("GET", "/api/ledger", _ledger, "All values, each as JSON text", dict[str, _TEXTS]),
    Route("GET", "/api/ledger/{bucket}", _bucket, "A bucket; null when unknown", _TEXTS | None),
    Route("GET", "/api/ledger/{bucket}/{key}", _entry, 'A value as JSON text; "" when unknown', str),
    Route("PUT", "/api/ledger/{bucket}/{key}/{value}", _put, "Write the last path segment as the value", Announced),
    Route("DELETE", "/api/ledger/{bucket}/{key}", _delete, "Delete an entry", Announced),
    Route("DELETE", "/api/ledger/{bucket}", _delete_bucket, "Delete all entries of a bucket", Announced),
    Route("GET", "/api/metrics", _metrics, "Total traffic; 404 when not counted", Bandwidth),
    Route("GET", "/api/metrics/peer", _metrics_by_peer, "Traffic by peer", dict[str, Bandwidth]),
    Route("GET", "/api/metrics/peer/{peer}", _metrics_by_peer, "Traffic of one peer", Bandwidth),
    Route("GET", "/api/metrics/protocol", _metrics_by_lane, "Traffic by protocol", dict[str, Bandwidth]),
    Route("GET", "/api/metrics/protocol/{protocol}", _metrics_by_lane, "Traffic of one protocol", Bandwidth),
)
