"""The steps of `kairos operator adopt`. Each starts from what it finds, so a second run continues the first.

1. The machines get the new key, in their own files. No order can do that, or an attacker could lock the owner out.
2. A master's saved orders are signed again, and the network's secret is rotated. A bridge cannot supply the orders,
   because no agent accepts a former key's orders from the network. The signed value `ADOPTED` marks the end.
3. The cluster's file on this computer gets the key.
4. Plugins seal their data for the new key, and say what the holder of the former key still has.

From step 2 to the end, the signed value `ADOPTING` lets the status report that the command must run again.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass, replace

import click

from kairos_app.api.client import ApiClient
from kairos_app.api.clusters import Cluster, known_clusters, selected_cluster
from kairos_app.api.on_demand import ClusterBridge
from kairos_app.api.relayed_client import RelayedClient
from kairos_app.cli.configuration.renew_config import config_with_operator
from kairos_app.cli.loss_handlers import change_key, find_exposures
from kairos_app.cli.operator_key import has_former_keys, read_keys, successor_of
from kairos_app.cli.output import printable
from kairos_app.cli.plugins.plugin_commands import find_extensions
from kairos_app.cli.progress import Progress, confirm
from kairos_app.cli.security.rotate import find_members, labels, plan_rotation, rotate
from kairos_app.cli.signing import Signer, read_book
from kairos_app.doctor.config_summary import ConfigSummary, summarize_config
from kairos_app.health.operator_keys import ADDING_A_KEY
from kairos_core.errors import ConfigError, ControlError, KairosError, PluginError
from kairos_core.host.files import read_documents, read_text_file, write_whole
from kairos_core.interfaces.extension import Extension, Login
from kairos_core.interfaces.loss import Exposure, KeyChange
from kairos_core.model import PeerId
from kairos_core.trust.secret_versions import (
    ADOPTING,
    adoption_id,
    has_inherited_secret,
    is_adoption_unfinished,
    orders_to_adopt,
)
from kairos_core.trust.signed_orders import VALUE, Order, OrderBook, sign_order

ADOPTED = "operator/adopted"
"""The signed value that names the key whose adoption is complete."""

RESTART_TIME = 300.0
"""Seconds for an agent to start, and then for the master to hear of it. A Raspberry Pi may need a minute."""

_PURPOSE = "adopt the orders of a former key"
_NOT_REPLACED = (
    "the operator key has not been replaced, and no order has the token's signature. To replace the key, first run: "
    "kairos operator create --replace"
)
_NAME_MACHINES = "Name all machines: kairos operator adopt USER@HOST..."

_LOGINS = Exposure(
    "Their logins on the machines, unless you have removed them. Root on a machine can undo all of this.",
    "On each machine, remove their SSH keys, accounts and sudo rights, and change the passwords that they know",
)

_KUBERNETES = (
    Exposure(
        "The cluster's admin certificate, and the keys of its CA from any earlier backup. Kubernetes cannot revoke "
        "them. They work from wherever port 6443 can be reached: a pod, a guest with that right, an elastic IP, or the "
        "LAN if p2p.vpn.firewall is off.",
        "Only a new, empty cluster ends that, and a restore undoes it: kairos cluster new-generation --force",
    ),
    Exposure(
        "The kubeconfigs that they have issued, and whatever they have left running in the cluster.",
        "Check: kairos access list. To end one: kairos access revoke NAME",
    ),
    Exposure(
        "Kubernetes' Secrets and join tokens, and the data in the earlier backups.",
        "Change each password and token that is valid outside the cluster. To list them: kubectl get secrets -A",
    ),
)

_DATABASE = Exposure(
    "The password of the external database, which has all objects and Secrets.",
    "Change it in the database, put the new URL into a file, and run: kairos apply FILE --role master",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The options of `kairos operator adopt`."""

    without: tuple[str, ...]
    yes: bool
    timeout: float


class _Machine:
    """A machine that the user has named, and what its agent says at the start. Raises KairosError."""

    def __init__(self, login: Login, network: str, operator: PeerId) -> None:
        self.login = login
        self.client = RelayedClient(login.name, login.exchange)
        orders = self.client.get("orders")
        if orders["network"] != network:
            raise ControlError(f"nothing was changed, because {login.name} is in another network, or has no key")
        if str(operator) in orders["former"]:
            raise ControlError(
                f"nothing was changed, because this computer's operator key has been replaced on {login.name}. Type "
                "the new recovery phrase into: kairos operator recover --replace"
            )
        me = self.client.status()["me"]
        self.peer = me["peer"]
        self.is_master = str(me["role"]).startswith("master")

    def trusts(self, operator: PeerId) -> bool:
        return bool(self.client.get("orders")["operator"] == str(operator))

    def switch_to(self, operator: PeerId) -> None:
        self.login.write_key()
        if not self.trusts(operator):
            self.login.restart()
            _wait_until(lambda: self.trusts(operator), f"{self.login.name} to start with the new key")


def adopt_over_ssh(hosts: Sequence[str], api: str | None, options: Options) -> None:
    """Put this computer's key on these machines, and adopt the orders of a master among them. Raises KairosError."""
    cluster = selected_cluster()
    if cluster is None:
        raise ConfigError("the cluster's file is not on this computer. See: kairos cluster list")
    summary = _summarize(cluster)
    operator = _new_key(summary)
    is_adopted = summary.operator == operator and _is_adopted_in_network(api, operator)
    with _log_in(list(dict.fromkeys(hosts)), operator) as logins:
        machines = [_Machine(each, summary.network, operator) for each in logins]
        machines.sort(key=lambda each: not each.is_master)
        master = machines[0]
        if not is_adopted:  # otherwise these machines were off, and their orders may be outdated
            _require_all(machines, operator, options.without)
        if names := [each.login.name for each in machines if not each.trusts(operator)]:
            click.echo(f"These machines will trust only the operator key {operator.short}: {', '.join(names)}.")
            confirm("Restart their agents? Kubernetes keeps running.", yes=options.yes)
        for each in machines:
            each.switch_to(operator)
        if not is_adopted:
            peers = {each.peer for each in machines}
            _wait_until(lambda: _have_new_key(master.client, peers), "the master to hear from all machines")
            adopt_through(master.client, options)
        elif options.without:
            adopt_through(ApiClient(api), options)


def _new_key(summary: ConfigSummary) -> PeerId:
    """Return the key that the cluster of this file should trust. Raises ConfigError."""
    if summary.operator is None:
        raise ConfigError(f"this network has no operator key to replace. To add one, follow {ADDING_A_KEY}")
    key = successor_of(summary.operator) or next(iter(read_keys(with_former=False).values()), None)
    if key is None:
        raise ConfigError(_NOT_REPLACED)
    return key.peer_id


def _log_in(hosts: Sequence[str], operator: PeerId) -> AbstractContextManager[Sequence[Login]]:
    if not (extensions := find_extensions(Extension.log_in)):
        raise PluginError("HOST needs the plugin deploy. Run: kairos plugins install --official deploy")
    return extensions[0].log_in(hosts, operator)


def _require_all(machines: Sequence[_Machine], operator: PeerId, without: Sequence[str]) -> None:
    """Raise ControlError unless the machines begin with a master, and no online machine would keep the former key."""
    master = machines[0]
    if not master.is_master:
        raise ControlError(f"nothing was changed, because none of these machines is a master. {_NAME_MACHINES}")
    named = {each.peer for each in machines} | {row["peer"] for row in find_members(master.client, without)}
    if master.trusts(operator):  # the plan of the rotation checks the others
        return
    members = master.client.get("members")["members"]
    online = [row for row in members if row["is_alive"] and row["has_secret"] and not row["is_bridge"]]
    if missing := [row for row in online if row["peer"] not in named]:
        raise ControlError(
            f"nothing was changed, because these machines would keep the former key: {labels(missing)}. Name them "
            "too. To exclude a machine that is not yours, add: --without NODE"
        )


def _have_new_key(master: ApiClient, peers: set[str]) -> bool:
    return all(row["can_follow"] for row in master.get("members")["members"] if row["peer"] in peers)


def _wait_until(condition: Callable[[], bool], what: str) -> None:
    progress = Progress(RESTART_TIME)
    while True:
        reason = ""
        try:
            if condition():
                return
        except ControlError as error:
            reason = f" ({error})"
        if progress.is_over:
            raise ControlError(f"timed out while waiting for {what}{reason}. Run the command again to continue")
        progress.report(f"Waiting for {what}")
        progress.pause()


def _is_adopted(book: OrderBook) -> bool:
    mark = book.get(VALUE, ADOPTED)
    return mark is not None and not book.is_inherited(mark) and mark.body.get("value") == str(book.operator)


def _is_adopted_in_network(api: str | None, operator: PeerId) -> bool:
    with suppress(ControlError):
        book = read_book(ApiClient(api))
        return book is not None and book.operator == operator and _is_adopted(book)
    return False


def adopt_through(client: ApiClient, options: Options) -> None:
    """Sign an agent's inherited orders again, and rotate the network's secret. Raises KairosError."""
    signer = Signer.require_operator_key(client, _PURPOSE)
    book = signer.book
    if successor_of(book.operator):
        raise ControlError(f"nothing was changed, because this agent still trusts the former key. {_NAME_MACHINES}")
    if not (book.former or has_former_keys() or _is_adopted(book) or options.without):
        raise ControlError(_NOT_REPLACED)
    state = client.get("members")
    bridges = {row["peer"] for row in state["members"] if row["is_bridge"]}
    marks = ((VALUE, ADOPTING), (VALUE, ADOPTED))
    inherited = [order for order in orders_to_adopt(book) if (order.kind, order.subject) not in marks]
    if not (_is_adopted(book) or inherited) and (state["me"] in bridges or state["is_waiting"]):
        raise ControlError(f"nothing was changed, because only a master has the former key's orders. {_NAME_MACHINES}")
    rotates = bool(options.without) or has_inherited_secret(book) or not _is_adopted(book)
    if not inherited and not rotates:
        click.echo("This agent has no orders signed with a previous operator key.")
        _update_cluster_file(book)
        return
    # Anyone can run a bridge that names the new public key. A bridge that has the private key derives the secret.
    left_out = bridges | {row["peer"] for row in find_members(client, options.without)}
    plan = plan_rotation(signer, set(map(PeerId.parse, left_out))) if rotates else None
    click.echo(
        f"The new operator key will sign the {len(inherited)} order(s) below again (previous key: "
        f"{', '.join(key.short for key in book.former)}):"
    )
    print_orders(inherited)
    for line in plan.lines if plan else ():
        click.echo(line)
    advice = (
        "The former key still opens the network until you repeat the command. To exclude a machine, add --without "
        "NODE. Undo unwanted orders afterwards."
    )
    confirm("Are these orders and machines yours?", yes=options.yes, advice=advice)
    signer.set_value(ADOPTING, adoption_id(book))
    sign_again(signer, inherited)
    if plan is not None:
        rotate(signer, plan, options.timeout)
    signer.set_value(ADOPTED, str(book.operator))
    click.echo("The orders of the previous operator key are now signed with the new operator key.")
    _update_cluster_file(book)


def print_orders(orders: Sequence[Order]) -> None:
    """Print the orders that the user is about to sign again."""
    for line in sorted(f"{order.kind} {order.subject} {dict(order.body)}" for order in orders):
        click.echo(f"  {printable(line)}")


def sign_again(signer: Signer, orders: Sequence[Order]) -> None:
    """Sign a former key's orders with the present one, and send them. Raises ControlError."""
    latest = int(time.time() * 1000)  # a stolen key may have signed a serial that no later order could exceed
    copies = (replace(order, serial=min(order.serial, latest)) for order in orders)
    signer.send(*(sign_order(order, signer.key, signer.network) for order in copies))


def print_exposures(heading: str, exposures: Iterable[Exposure]) -> None:
    """Print what the holder of a former key still has."""
    click.echo(f"\n{heading}")
    for each in exposures:
        click.echo(f"- {printable(each.what)}\n    {printable(each.remedy)}")


def _update_cluster_file(book: OrderBook) -> None:
    """Name the network's operator key in the selected cluster's file. Raises ConfigError."""
    try:
        cluster = selected_cluster()
    except ConfigError:  # with --api, no cluster need be selected; `finish` lists them
        return
    if cluster is None:
        return
    summary = _summarize(cluster)
    if summary.network != book.network.hex() or summary.operator == book.operator:
        return
    file = cluster.file.resolve()
    text = config_with_operator(read_text_file(file), book.operator, str(file))
    try:
        write_whole(file, text.encode(), owner=file.stat())
    except OSError as error:
        raise ConfigError(
            f"cannot write {file}: {error.strerror}. Set p2p.operator to {book.operator} in that file, and repeat the "
            "command"
        ) from None
    click.echo(f"{file} now names the new key.")
    ClusterBridge(cluster).stop()  # it lacks the new secret, so it is of no use even to a running kubectl


def _summarize(cluster: Cluster) -> ConfigSummary:
    return summarize_config(read_documents([cluster.file]))


def finish(api: str | None) -> None:
    """Let plugins follow the new key, and list what the holder of the former key still has. Raises KairosError."""
    client = ApiClient(api)

    def is_connected() -> bool:
        book = read_book(client)
        return book is not None and _is_adopted(book)

    if (book := read_book(client)) and successor_of(book.operator):
        raise ControlError(
            "the machines trust the new key, but the bridge has started with the former one. Restart it, and "
            "continue: kairos operator adopt"
        )
    _wait_until(is_connected, "the bridge to connect with the new key")
    change = KeyChange(api=api)
    try:
        change_key(change)
        signer = Signer.require_operator_key(client, _PURPOSE)
        if is_adoption_unfinished(signer.book):
            signer.set_value(ADOPTING, None)
    except KairosError as error:
        raise ControlError(
            f"{str(error).rstrip('.')}.\nThe machines trust the new key, but some data is not sealed for it yet. To "
            "continue, run: kairos operator adopt"
        ) from None
    finally:
        print_exposures("Whoever has the former key still has:", _exposures(client, change))
    click.echo(
        "\nGive the remaining administrators and pipelines the new recovery phrase and the cluster's file. "
        "Administrators type the phrase into: kairos operator recover --replace"
    )


def _exposures(client: ApiClient, change: KeyChange) -> Iterator[Exposure]:
    yield from _other_machines(client)
    yield from _other_clusters()
    yield _LOGINS
    yield from _KUBERNETES
    if client.status()["has_external_datastore"]:
        yield _DATABASE
    yield from find_exposures(change)


def _other_machines(client: ApiClient) -> Iterator[Exposure]:
    members = client.get("members")["members"]
    if late := [row for row in members if not (row["has_secret"] or row["is_bridge"])]:
        yield Exposure(
            f"Control of the machines that have not confirmed the new key: {labels(late)}.",
            "When one is online: kairos operator adopt USER@HOST. If it is not yours: kairos revoke NODE",
        )


def _other_clusters() -> Iterator[Exposure]:
    for name, cluster in known_clusters().items():
        with suppress(KairosError):  # its file is invalid
            if (operator := _summarize(cluster).operator) and successor_of(operator):
                remedy = f"kairos operator adopt --cluster {name} USER@HOST..."
                yield Exposure(f"Control of the cluster {name}, whose file still names the former key.", remedy)
