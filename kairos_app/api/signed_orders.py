"""The API routes that list, prepare and submit signed orders (an administrator's commands)."""

from __future__ import annotations

import re
from base64 import b64decode, b64encode
from typing import Any

from starlette.responses import Response

from kairos_app.api.machine_lookup import resolve_peer
from kairos_app.api.route import Call, Refusal, Route, json_response, read_body
from kairos_app.api.schema import GenerationWish, shape
from kairos_core.cluster.generations.continuation import Change
from kairos_core.cluster.machine_lookup import is_peer_id
from kairos_core.model import PeerId
from kairos_sdk.backup_keys import token_key_seed


@shape(title="Order")
class OrderShape:
    """A signed order; `signed` is its bytes in base64."""

    kind: str
    subject: str
    serial: int
    signed: str


@shape(title="KeyDisagreement")
class DisagreementShape:
    """The machines that disagree with this node about the operator key. `message` names them, and the fix.

    `masters` is null unless all live masters disagree. Then it is `no_key`, or `other_key` if they all have a key.
    """

    message: str
    masters: str | None


@shape(title="Orders")
class OrdersShape:
    """The API response with the network id (hex), the public keys and the signed orders.

    The `token_key` signs if `operator` is null. `outdated` has the names of the online machines that then ignore the
    orders, by peer ID. `inherited` are the orders of the `former` keys, or of the token's, that still apply here.
    """

    network: str | None
    operator: str | None
    orders: list[OrderShape]
    former: list[str]
    inherited: list[OrderShape]
    disagreement: DisagreementShape | None = None
    token_key: str | None = None
    outdated: dict[str, str] | None = None


@shape(title="SignedOrders", extra="forbid")
class SignedOrders:
    """Signed orders to submit, each in base64."""

    orders: list[str]


@shape(title="Contact")
class ContactShape:
    """Whether a bridge has just exchanged its ledger with a machine. Always true on a node."""

    has_contact: bool


@shape(title="BackupKey")
class BackupKeyShape:
    """The key of the orders and backups in a network without an operator key. `seed` is its secret, in hexadecimal."""

    seed: str


@shape(title="ClusterDraft")
class ClusterDraft:
    """The data that a command needs to sign an order that confirms a cluster as the valid one.

    `subject` and `body` (msgpack in base64) are the parts of that order. The other fields describe the cluster.
    """

    cluster_id: str
    generation: int
    masters: list[str]
    subject: str
    body: str


@shape(title="Subject")
class SubjectShape:
    """The node that a signed order is about. `node` is its Kubernetes name; `values` are the entry keys it wrote last.

    `time` is the agent's network time in Unix seconds. `other_cluster` is the node's network id, if it is not the
    agent's; the agent then does not know whether the node is a master.
    """

    peer: str
    name: str
    node: str
    is_me: bool
    is_master: bool
    alive: bool
    cluster: ClusterDraft | None
    expulsion: dict[str, Any] | None
    values: list[str]
    time: int
    other_cluster: str = ""


@shape(title="ClusterChange", extra="forbid")
class ClusterChange:
    """A request to restore a cluster, pause its API servers, or add masters.

    `after` is the current cluster generation. Nodes are given as names or peer IDs.

    `restore` becomes the only master, with the snapshot that a job offers as `origin`. The nodes in `add` become
    additional masters. `pause` stops all API servers until the next generation. `trust` is a master whose list of
    masters the cluster has forgotten, or is about to. A change that `yields` loses against any other that begins the
    same generation.
    """

    after: int
    restore: str = ""
    origin: str = ""
    add: tuple[str, ...] = ()
    pause: bool = False
    dry_run: bool = False
    trust: str = ""
    yields: bool = False


async def _continue(call: Call) -> Response:
    body = read_body(call)
    defaults = {"restore": "", "origin": "", "add": [], "pause": False, "dry_run": False, "trust": "", "yields": False}
    match defaults | body if isinstance(body, dict) else None:
        case {
            "after": int(after),
            "restore": str(node),
            "origin": str(origin),
            "add": list(add),
            "pause": bool(pause),
            "dry_run": bool(dry_run),
            "trust": str(trust),
            "yields": bool(yields),
            **others,
        } if not others and (not node or re.fullmatch("[0-9A-Za-z]{1,64}", origin)):
            restore = (resolve_peer(call.control, node), origin) if node else None
            added = tuple(resolve_peer(call.control, str(each)) for each in add)
            trusted = resolve_peer(call.control, trust) if trust else None
            change = Change(restore=restore, add=added, pause=pause, trust=trusted, yields=yields)
            return json_response(dict(await call.control.continue_cluster(change, after=after, dry_run=dry_run)))
    raise Refusal(400, "bad_body", 'the body must be like {"after": 1, "restore": NODE, "origin": LETTERS AND DIGITS}')


async def _subject(call: Call) -> Response:
    drafts = call.control.drafts()
    text = call.parameters["node"]
    # Some orders, such as approvals of routes, apply to all clusters.
    peer = PeerId.parse(text) if is_peer_id(text) else resolve_peer(call.control, text)
    other = call.control.machines_of_other_clusters().get(peer)
    return json_response({**drafts.subject(peer), "other_cluster": other.other_cluster if other else ""})


async def _undisputed(call: Call) -> Response:
    return json_response(call.control.drafts().undisputed())


async def _next_generation(call: Call) -> Response:
    match read_body(call):
        case {"force": bool(force), **others} if not others:
            return json_response(call.control.drafts().next_generation(force=force))
    raise Refusal(400, "bad_body", 'the body must be {"force": true} or {"force": false}')


async def _orders(call: Call) -> Response:
    book = call.control.order_book()
    disagreement = {"disagreement": call.control.key_disagreement()}
    lists: dict[str, list[Any]] = {"orders": [], "former": [], "inherited": []}
    if book is None:
        return json_response({"network": None, "operator": None, **lists, **disagreement})
    lists["former"] = list(map(str, book.former))
    for each in book:
        row = {"kind": each.kind, "subject": each.subject, "serial": each.serial}
        lists["inherited" if book.is_inherited(each) else "orders"].append(
            row | {"signed": b64encode(each.raw).decode()}
        )
    keys = {
        "operator": str(book.operator) if book.has_operator_key else None,
        "token_key": str(book.token_key) if book.token_key else None,
        "outdated": {str(peer): name for peer, name in call.control.machines_without_token_orders().items()},
    }
    return json_response({"network": book.network.hex(), **keys, **lists, **disagreement})


async def _contact(call: Call) -> Response:
    return json_response({"has_contact": await call.control.catch_up()})


async def _backup_key(call: Call) -> Response:
    if (host := call.control.job_host()) is None:
        raise Refusal(404, "not_found", "this node runs no jobs, so it has no key for backups")
    return json_response({"seed": token_key_seed(host).hex()})


async def _give(call: Call) -> Response:
    refusal = Refusal(400, "bad_body", 'the body must be {"orders": [BASE64, …]}')
    match read_body(call):
        case {"orders": list(texts), **others} if not others:
            try:
                raws = [b64decode(text, validate=True) for text in texts]
            except ValueError, TypeError:
                raise refusal from None
            await call.control.submit_orders(raws)
            return json_response({"taken": len(raws)})
    raise refusal


OPERATIONS = (
    Route(
        "GET",
        "/api/v1/contact",
        _contact,
        "Bring a bridge up to date from a machine",
        ContactShape,
        details=(
            "A bridge exchanges its ledger with a machine, which may take 25 s. `has_contact` is false if none answers."
        ),
    ),
    Route(
        "GET",
        "/api/v1/backup-key",
        _backup_key,
        "The key without an operator key",
        BackupKeyShape,
        is_secret=True,
        details=(
            "`seed` is the secret key that signs orders and opens backups without an operator key. It is "
            "derived from the token."
        ),
    ),
    Route(
        "GET",
        "/api/v1/orders",
        _orders,
        "The operator key and the signed orders",
        OrdersShape,
        details=(
            "`operator` is null without an operator key; `token_key` then signs. `former` lists the earlier "
            "operator keys, and `inherited` lists their orders that still apply. `disagreement` is null "
            "if all machines have the same key as this node."
        ),
    ),
    Route(
        "PUT",
        "/api/v1/orders",
        _give,
        "Submit signed orders",
        dict[str, int],
        SignedOrders,
        details=(
            'Stores signed orders, all or none: `{"orders": [BASE64, …]}`. A bridge answers when a '
            "machine has saved them."
        ),
    ),
    Route(
        "GET", "/api/v1/drafts/nodes/{node}", _subject, "The facts needed to sign an order about a node", SubjectShape
    ),
    Route(
        "GET",
        "/api/v1/drafts/cluster",
        _undisputed,
        "The cluster to confirm",
        ClusterDraft | None,
        details=(
            "Returns the unsigned order that confirms the cluster, or null if the cluster is confirmed or disputed."
        ),
    ),
    Route(
        "POST",
        "/api/v1/drafts/cluster",
        _next_generation,
        "Draft a new cluster",
        ClusterDraft,
        GenerationWish,
        details='Returns the unsigned order for a new generation; accepts `{"force": false}`.',
    ),
    Route(
        "POST",
        "/api/v1/cluster/continue",
        _continue,
        "Change the cluster's masters",
        ClusterDraft,
        ClusterChange,
        details=(
            'Changes the masters; accepts `{"after": 1, "add": [NODE]}`. With an operator key, it only '
            "returns the unsigned order."
        ),
    ),
)
