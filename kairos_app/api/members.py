"""The API route that lists all members of the network, and the machines that this node sees waiting for approval."""

from __future__ import annotations

from starlette.responses import Response

from kairos_app.api.route import Call, Route, json_response
from kairos_app.api.schema import shape


@shape(title="Member")
class MemberShape:
    """A member that would get the next network secret. `is_new` is True if no signed order has included it yet."""

    peer: str
    name: str
    is_bridge: bool
    is_alive: bool
    is_new: bool
    can_follow: bool
    has_secret: bool
    network_id: str = ""


@shape(title="Visitor")
class VisitorShape:
    """A machine that is waiting for approval to join the network. Its name is not verified."""

    peer: str
    name: str
    address: str


@shape(title="Members")
class MembersShape:
    """The API response that lists the network's members, and the versions of the network secret (`eras`).

    `is_introduced` is True once this node has synchronized with a peer.
    """

    me: str
    eras: list[str]
    is_waiting: bool
    is_introduced: bool
    needs_approval: bool
    members: list[MemberShape]
    visitors: list[VisitorShape]


async def _members(call: Call) -> Response:
    return json_response(call.control.members())


OPERATIONS = (
    Route(
        "GET",
        "/api/v1/members",
        _members,
        "Members, and machines pending approval",
        MembersShape,
        details=(
            "`members` are the machines that would get the new secret in a rotation. `eras` are the "
            "versions of the secret. `visitors` are the machines that wait for approval."
        ),
    ),
)
