"""The commands `kairos access list` and `kairos access revoke`, and the option `--user` of `kairos get-kubeconfig`."""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import asdict
from datetime import UTC, datetime, timedelta
from typing import Any

import click

from kairos_app.api.client import ApiClient
from kairos_app.builtin.access import connection
from kairos_app.builtin.access.accounts import Access, AccessRequest, Accounts
from kairos_app.builtin.access.records import record_issue, record_revocation
from kairos_app.cli.group import CommandGroup
from kairos_app.cli.kubeconfig import fetch_kubeconfig
from kairos_app.cli.options import api_option, json_option
from kairos_app.cli.output import format_columns, make_stdout_private, print_json, print_line, printable
from kairos_app.cli.progress import Progress, timeout_option
from kairos_core import ApiServerUnavailableError, ControlError
from kairos_core.interfaces.extension import Extension, KubeconfigRequest
from kairos_core.yaml.parsers import load_yaml

DEFAULT_ROLE = "view"

DEFAULT_TTL = 30 * 86400
"""Seconds for which a user's token is valid, unless the command names another lifetime."""

CLOCK_TOLERANCE = 300
"""Seconds by which a token may expire earlier than requested without a warning, because clocks differ."""


DEFAULT_WAIT = 60.0
"""Seconds for which a command waits for the API server. The restart of an agent takes less."""

_timeout_option = timeout_option(
    DEFAULT_WAIT, "How long to retry while the API server is unavailable.", parameter="wait"
)


@click.group(cls=CommandGroup)
def access() -> None:
    """List and revoke the kubeconfigs of colleagues.

    To create such a kubeconfig, run: kairos get-kubeconfig --user NAME
    """


@access.command("list")
@_timeout_option
@api_option
@json_option
def list_access(api: str | None, as_json: bool, wait: float = DEFAULT_WAIT) -> None:
    """List the users who were given a kubeconfig."""
    client = ApiClient(api)
    found = RetryingAccounts(client, fetch_kubeconfig(client), wait).run(Accounts.list, "See: kairos status")
    if as_json:
        print_json([{**asdict(each), "expired": _is_expired(each)} for each in found])
    elif found:
        click.echo(format_columns(("USER", "ROLE", "NAMESPACES", "EXPIRES"), [_row(each) for each in found]))
    else:
        print_line("No user has a kubeconfig. To create one, run: kairos get-kubeconfig --user NAME")


@access.command("revoke")
@click.argument("name")
@_timeout_option
@api_option
@json_option
def revoke_access(name: str, api: str | None, as_json: bool, wait: float = DEFAULT_WAIT) -> None:
    """Revoke the kubeconfig of the user NAME."""
    client = ApiClient(api)
    accounts = RetryingAccounts(client, fetch_kubeconfig(client), wait)
    advice = connection.removal_advice(client, name)
    again = f"Run again: kairos access revoke {shlex.quote(name)}"
    # Checked first, because the API server may delete the user's last object and then fail to answer.
    found = accounts.run(Accounts.list, f"Nothing was revoked. {again}")
    existed = any(each.user == name for each in found)
    record_revocation(client, name, found)
    deleted = accounts.run(lambda each: each.revoke(name), f"The kubeconfig may still be valid. {again}")
    if not (existed or deleted):
        message = f"no user is named {name!a}: the kubeconfig is already revoked, or never existed."
        raise ControlError(f"{message} {advice or 'See: kairos access list'}")
    if as_json:
        print_json({"user": name, "revoked": True, "wireguard_guest": advice is not None})
        return
    click.echo(f"The kubeconfig of {name} is revoked.")
    if advice:
        click.echo(advice)


class AccessExtension(Extension):
    """Carries out `kairos get-kubeconfig --user`."""

    def issue_kubeconfig(self, request: KubeconfigRequest) -> None:
        _issue_kubeconfig(request)


def _issue_kubeconfig(options: KubeconfigRequest) -> None:
    """Print a new kubeconfig for a user. The user's previous kubeconfig is revoked."""
    user = options.user
    ttl = DEFAULT_TTL if options.ttl is None else options.ttl
    namespaces = tuple(dict.fromkeys(options.namespaces))
    request = AccessRequest(user=user, role=options.role or DEFAULT_ROLE, ttl=ttl, namespaces=namespaces)
    if options.server is not None:
        connection.check_server(options.server)
    client = ApiClient(options.api)
    admin_kubeconfig = fetch_kubeconfig(client, network_id=options.network_id, wait=options.wait, may_ask=True)
    accounts = RetryingAccounts(client, admin_kubeconfig, DEFAULT_WAIT if options.wait is None else options.wait)
    direct = fetch_kubeconfig(client, direct=True)
    server = options.server or connection.cluster_entry(direct, None)["server"]
    name = None if options.server else connection.server_by_name(client, user, server)
    cluster = connection.cluster_entry(direct, options.server or name)
    cluster_name = client.status()["network_id"]
    advice = connection.connection_advice(client, user, server, name)
    failure = "No kubeconfig was created. Run the command again."
    found = accounts.run(Accounts.list, failure)
    had_access = any(each.user == user for each in found)
    granted, token = accounts.run(lambda each: each.create(request), failure)
    make_stdout_private()
    kubeconfig = connection.format_kubeconfig(cluster_name, cluster, granted, token)
    if options.as_json:
        print_json(load_yaml(kubeconfig))
    else:
        click.echo(kubeconfig, nl=False)
    click.echo(_summary(request, granted), err=True)
    record_issue(client, granted, cluster["server"])
    record_revocation(client, user, found, keep=granted.service_account)
    # This also deletes the ServiceAccounts of failed attempts.
    failure = f"The new kubeconfig works, but a previous one of {user} may still be valid. Run the command again."
    accounts.run(lambda each: each.revoke(user, keep=granted.service_account), failure)
    if had_access:
        click.echo(f"The previous kubeconfig of {user} is revoked.", err=True)
    click.echo(advice, err=True)


def _summary(request: AccessRequest, granted: Access) -> str:
    scope = f"in {', '.join(granted.namespaces)}" if granted.namespaces else "in all namespaces"
    lines = [f"{granted.user} has the role {granted.role} {scope} until {printable(granted.expires)}."]
    if _is_expired(granted, after=request.ttl - CLOCK_TOLERANCE):
        lines.append("Warning: this is earlier than --ttl. The API server has --service-account-max-token-expiration.")
    if granted.role == "edit" and not granted.namespaces:
        lines.append(
            f"Warning: with edit in all namespaces, {granted.user} can read every Secret and become an administrator. "
            "To limit the role, add --namespace NAME."
        )
    return "\n".join(lines)


def _is_expired(granted: Access, after: float = 0) -> bool:
    """Return True if a user's access has expired now, or will have expired `after` seconds from now."""
    return "" < granted.expires <= f"{datetime.now(UTC) + timedelta(seconds=after):%Y-%m-%dT%H:%M:%SZ}"


def _row(granted: Access) -> tuple[str, ...]:
    namespaces = ",".join(granted.namespaces) or ("all" if granted.role else "")
    return granted.user, granted.role, namespaces, granted.expires + (" (expired)" if _is_expired(granted) else "")


class RetryingAccounts:
    """Runs operations on the accounts of users, and retries each operation for up to `wait` seconds."""

    def __init__(self, client: ApiClient, kubeconfig: str, wait: float) -> None:
        self._client = client
        self._accounts = Accounts(kubeconfig)
        self._wait = wait

    def run[T](self, operation: Callable[[Accounts], Coroutine[Any, Any, T]], outcome: str) -> T:
        """Return the result of an operation, which must be safe to repeat.

        Raises ControlError when the wait is over. Its message ends with `outcome`, which describes the user's access.
        """
        progress = Progress(self._wait)
        while True:
            try:
                return asyncio.run(operation(self._accounts))
            except ApiServerUnavailableError as error:
                if progress.is_over:
                    raise ControlError(f"{error}. {outcome}") from None
                progress.report(f"Retrying for up to {self._wait:g} s: {error}")
            progress.pause()
            with suppress(ControlError):  # the server's address may have changed
                self._accounts = Accounts(fetch_kubeconfig(self._client))
