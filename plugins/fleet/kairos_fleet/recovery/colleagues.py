"""Tells the administrator what a restore or a move does to the kubeconfigs of colleagues (`kairos access`)."""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from functools import cached_property
from typing import Any
from urllib.parse import urlsplit

from kairos_app.cli.kubeconfig import fetch_kubeconfig
from kairos_app.cli.progress import Progress
from kairos_app.cli.signing import Signer
from kairos_core import ControlError, KairosError
from kairos_core.yaml.parsers import load_yaml
from kairos_fleet.recovery.choices import Machine
from kairos_fleet.recovery.session import Session
from kairos_fleet.restore.accounts import (
    PREFIX,
    Account,
    Issued,
    delete_accounts,
    list_accounts,
    read_records,
    revoked_accounts,
)

WAIT = 20.0
"""Seconds for which a command tries to reach the new master's API server."""

MAX_NAMES = 20
"""Users that a line names. Any member can write records."""


class Colleagues:
    """The kubeconfigs of colleagues. Create this before the masters change."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._client = session.client
        self._old_masters = set(session.cluster.master_peers)

    def plan(self, *masters: Machine) -> list[str]:
        """Return the lines for the plan of a command that ends with these masters."""
        peers = [each.peer for each in masters]
        records = self._of_this_cluster(self._records()).values()
        lines = []
        valid = [each for each in records if not each.is_revoked]
        if stranded := [each.user for each in valid if each.host and not self._is_at(each.host, peers)]:
            lines.append(f"- The kubeconfigs of these colleagues name an old master, and break: {_names(stranded)}.")
        if revoked := {each.user for each in records if each.is_revoked}:
            lines.append(f"- Revoked kubeconfigs stay revoked: those of {_names(revoked)}.")
        return lines

    def settle(self, *, is_restore: bool) -> list[str]:
        """Once the masters are ready, delete revoked accounts again, and return lines that name what is broken."""
        masters = set(self._session.cluster.master_peers)
        every_record = self._records()  # a backup may be from another cluster, whose revocations must hold too
        records = self._of_this_cluster(every_record)
        progress = Progress(WAIT)
        with self._session.waiting("the API server, to check the kubeconfigs of colleagues"):
            while True:
                try:
                    kubeconfig = fetch_kubeconfig(self._client)
                    if is_restore:
                        asyncio.run(delete_accounts(kubeconfig, revoked_accounts(every_record)))
                    accounts = asyncio.run(list_accounts(kubeconfig))
                    return self._report(accounts, records, masters, is_restore=is_restore)
                except KairosError as error:
                    if progress.is_over:
                        return _unchecked(error, records)
                progress.pause()

    def _report(
        self, accounts: Mapping[str, Account], records: Mapping[str, Issued], masters: set[str], *, is_restore: bool
    ) -> list[str]:
        lines = []
        unrecorded_break = bool(accounts.keys() - records.keys()) and self._has_default_address_changed(masters)
        for name, account in sorted(accounts.items()):
            host = records[name].host if name in records else None
            if (host is None and unrecorded_break) or (host and not self._is_at(host, masters)):
                lines.append(f"The kubeconfig of {account.user} names an old master. Replace it: {_command(account)}")
        if not is_restore:
            return lines
        lost = {each.user for name, each in records.items() if not each.is_revoked and name not in accounts}
        for user in sorted(lost)[:MAX_NAMES]:
            # Without a role, because a record may be forged.
            command = f"kairos get-kubeconfig --user {user} > {user}.yaml"
            lines.append(f"The kubeconfig of {user} is not in the backup, and does not work. Replace it: {command}")
        if accounts:  # the ledger may lack a revocation, as after the loss of all machines
            users = _names(each.user for each in accounts.values())
            lines.append(f"The restored cluster gives access to {users}. Check that they should: kairos access list")
        return lines

    def _records(self) -> dict[str, Issued]:
        plain: dict[str, Any] = {}
        with suppress(ControlError):  # the bucket does not exist while it is empty
            values = self._client.get("ledger", "values").items()
            plain = {key.removeprefix(PREFIX): value for key, value in values if key.startswith(PREFIX)}
        return read_records(plain, Signer.signed_values(self._client, PREFIX))

    def _of_this_cluster(self, records: Mapping[str, Issued]) -> dict[str, Issued]:
        return {name: each for name, each in records.items() if not each.cluster or each.cluster == self._network_id}

    def _has_default_address_changed(self, masters: set[str]) -> bool:
        """Return True if a kubeconfig made without `--server` may name a machine that is no longer a master."""
        server = load_yaml(fetch_kubeconfig(self._client, direct=True))["clusters"][0]["cluster"]["server"]
        return self._old_masters != masters and self._is_at(urlsplit(server).hostname or "", masters)

    def _is_at(self, host: str, peers: Collection[str]) -> bool:
        """Return True if `host` is an address or the name of one of these machines."""
        for machine in (each for each in self._machines if each["peer"] in peers):
            lan = (machine["underlay"] or "").rpartition(":")[0].strip("[]")
            if host in (machine["address"], lan) or host.partition(".")[0] == machine["name"].lower():
                return True
        return False

    @cached_property
    def _network_id(self) -> str:
        return str(self._client.status()["network_id"])

    @cached_property
    def _machines(self) -> list[Mapping[str, Any]]:
        return list(self._client.status()["machines"])


def _unchecked(error: KairosError, records: Mapping[str, Issued]) -> list[str]:
    lines = [f"Warning: the kubeconfigs of colleagues were not checked: {error}", "Check them: kairos access list"]
    if revoked := {each.user for each in records.values() if each.is_revoked}:
        lines.append(f"A backup may contain revoked kubeconfigs of {_names(revoked)}.")
    return lines


def _command(account: Account) -> str:
    namespaces = [word for each in sorted(account.namespaces) for word in ("--namespace", each)]
    words = ["kairos", "get-kubeconfig", "--user", account.user, "--role", account.role, *namespaces]
    return f"{shlex.join(words)} > {shlex.quote(f'{account.user}.yaml')}"


def _names(users: Iterable[str]) -> str:
    names = sorted(set(users))
    return ", ".join(names[:MAX_NAMES]) + (f" and {len(names) - MAX_NAMES} more" if len(names) > MAX_NAMES else "")
