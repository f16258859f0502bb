"""Names the colleagues whose kubeconfigs stop working without a machine."""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import Iterator

import click

from kairos_app.api.client import ApiClient
from kairos_app.builtin.access.accounts import Access, Accounts
from kairos_app.builtin.access.records import valid_records
from kairos_app.cli.kubeconfig import fetch_kubeconfig
from kairos_app.cli.loss_handlers import warning_if_unchecked
from kairos_app.cli.machine_hosts import MachineHosts
from kairos_app.cli.output import printable
from kairos_core import KairosError
from kairos_core.interfaces.loss import Loss, LossHandler

MAX_USERS = 20
"""Users that are named while the API server cannot confirm them. Any member can write records."""


class AccessLossHandler(LossHandler):
    """A colleague's kubeconfig has the address of one master, unless it can use the name of all."""

    def plan(self, loss: Loss) -> None:
        with warning_if_unchecked("The kubeconfigs of colleagues"):
            for line in _describe(ApiClient(loss.api), loss):
                click.echo(printable(line))


def _describe(client: ApiClient, loss: Loss) -> Iterator[str]:
    records = {name: each for name, each in valid_records(client).items() if each["host"]}
    if not records:
        return
    hosts = MachineHosts(client)
    users = {name: each["user"] for name, each in records.items() if hosts.goes_with(each["host"], loss)}
    if not users:
        return
    machine = "it" if hosts.knows_addresses(loss.peer) else "it, or another machine that has gone"
    problem = f"The kubeconfigs of these colleagues name {machine}, and stop working"
    try:
        accounts = asyncio.run(Accounts(fetch_kubeconfig(client)).list())
    except KairosError:
        yield f"{problem}: {', '.join(sorted(set(users.values()))[:MAX_USERS])}."
        yield "Afterwards, look up each in `kairos access list`, and run: kairos get-kubeconfig --user NAME --role ROLE"
        return
    if stranded := [each for each in accounts if each.service_account in users and each.role]:
        yield f"{problem}. Afterwards, give each a new one:"
        yield from (f"  {_command(each)}" for each in stranded)


def _command(access: Access) -> str:
    namespaces = [word for each in access.namespaces for word in ("--namespace", each)]
    words = ["kairos", "get-kubeconfig", "--user", access.user, "--role", access.role, *namespaces]
    return f"{shlex.join(words)} > {shlex.quote(f'{access.user}.yaml')}"
