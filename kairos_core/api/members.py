"""The route that lists the members of the whole network, and the machines that wait at this node's door."""

from __future__ import annotations

from starlette.responses import Response

from kairos_core.api.route import Call, Route, json_response
from kairos_core.api.schema import shape


@shape(title="Member")
class MemberShape:
    """A member to which the next secret would be sealed. `is_new`: no rotation or admission has named it yet."""

    peer: str
    name: str
    is_bridge: bool
    is_alive: bool
    is_new: bool
    can_follow: bool
    has_secret: bool


@shape(title="Visitor")
class VisitorShape:
    """A machine that waits at the door; the name is its own claim."""

    peer: str
    name: str
    address: str


@shape(title="Members")
class MembersShape:
    """This node's eras, and all that it knows of members. `is_introduced`: it has compared ledgers with a peer."""

    me: str
    eras: list[str]
    is_waiting: bool
    is_introduced: bool
    needs_approval: bool
    members: list[MemberShape]
    visitors: list[VisitorShape]


async def _members(call: Call) -> Response:
    return json_response(call.control.members())


OPERATIONS = (Route("GET", "/api/v1/members", _members, "Members, and machines at the door", MembersShape),)
