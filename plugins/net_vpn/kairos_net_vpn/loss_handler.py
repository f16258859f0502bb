"""Names the guests and routes of a lost machine, and lets a rebuilt cluster admit the guests that are approved."""

from __future__ import annotations

from shlex import quote

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.loss_handlers import warning_if_unchecked
from kairos_app.cli.output import print_line, printable
from kairos_app.cli.signing import Signer
from kairos_core import ControlError, GuestAccess
from kairos_core.interfaces.loss import Exposure, KeyChange, Loss, LossHandler, Recovery
from kairos_net_vpn.approval import GUEST, guests_by_node
from kairos_net_vpn.lost_routes import describe_routes
from kairos_sdk.overlay.guests import MAX_GUESTS


class GuestsLossHandler(LossHandler):
    """A guest keeps its key and its rules. It needs a new profile, because the nodes' keys and addresses are new."""

    def plan(self, loss: Loss) -> None:
        for name in guests_by_node(ApiClient(loss.api)).get(loss.peer, ())[:MAX_GUESTS]:
            print_line(f"It has added the WireGuard guest {name}. To end its approval: kairos vpn peer remove {name}")
        with warning_if_unchecked("The routes that it advertises"):
            for line in describe_routes(ApiClient(loss.api), loss.peer):
                click.echo(printable(line))

    def exposures(self, change: KeyChange) -> list[Exposure]:
        approvals = Signer.require(ApiClient(change.api), "list the guests").book.of(GUEST).values()
        names = sorted(str(each.body["name"]) for each in approvals if each.body.get("name"))
        what = "The WireGuard guest {}, if it is theirs or they have seen its profile."
        return [Exposure(what.format(name), f"kairos vpn peer remove {quote(name)}") for name in names]

    def recover(self, recovery: Recovery) -> None:
        if recovery.rebuild is None:
            return
        client = ApiClient(recovery.api)
        approvals = Signer.require(client, "add the guests").book.of(GUEST)
        for key, approval in approvals.items():
            if not (name := approval.body.get("name")):  # it was removed
                continue
            access = GuestAccess.of(approval.body)
            guest = {**approval.body, "key": key, "allow": access.texts}
            if recovery.rebuild.is_drill:
                guest.pop("endpoint", None)  # the nodes would send to it
            try:
                client.post({"peer_add": guest, "via": _node_for(client, name)}, "networks", "vpn")
            except ControlError as error:
                click.echo(printable(f"Not restored: the WireGuard guest {name}: {error} Add it again."))
                continue
            print_line(f"The WireGuard guest {name} is back, and needs a new profile: kairos vpn peer show {name}")
            if any(text[0].isdecimal() for text in access.texts):
                click.echo(f"Check its rules, because the nodes have new addresses: {' '.join(access.texts)}")


def _node_for(client: ApiClient, guest: str) -> str:
    """Return the name of an online node. After a repeated command, that is the one that has the guest already."""
    owners = [peer for peer, names in guests_by_node(client).items() if guest in names]
    nodes = [each for each in client.status()["machines"] if each["kind"] == "node" and each["alive"]]
    nodes = [each for each in nodes if each["peer"] in owners] or nodes
    return min((str(each["name"]) for each in nodes), default="")
