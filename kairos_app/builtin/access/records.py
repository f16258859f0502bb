"""Records in the ledger which kubeconfigs were issued and revoked, because a restore takes the datastore back in time.

    access/SERVICE_ACCOUNT = {"user", "expires", "host", "revoked", "cluster"}

The fleet plugin reads these values. `host` is the master's address in the kubeconfig, or "" for another kind of
address, such as an elastic IP. A value is signed if the operator key is on this machine. It never contains the token.
`cluster` is the network id. A stored record without one may be of any cluster that shares the token.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from typing import Any
from urllib.parse import urlsplit

import click

from kairos_app.api.client import ApiClient
from kairos_app.builtin.access.accounts import Access
from kairos_app.builtin.access.connection import ledger_bucket
from kairos_app.cli.machine_hosts import MachineHosts
from kairos_app.cli.output import printable
from kairos_app.cli.signing import Signer
from kairos_core import ControlError, KairosError

PREFIX = "access/"


def record_issue(client: ApiClient, granted: Access, server: str) -> None:
    """Record a new kubeconfig, whose API server has the URL `server`. A failure only prints a warning."""
    with _warning_that("`kairos restore` cannot tell whether this kubeconfig still works"):
        host = urlsplit(server).hostname or ""
        is_machine = bool(MachineHosts(client).machines_at(host))
        value = {"user": granted.user, "expires": granted.expires, "host": host if is_machine else "", "revoked": False}
        _Records(client).set(granted.service_account, value)


def record_revocation(client: ApiClient, user: str, accounts: Iterable[Access], *, keep: str = "") -> None:
    """Record that all kubeconfigs of a user are revoked, except that of the ServiceAccount `keep`.

    `accounts` are those that the cluster has now. A failure only prints a warning.
    """
    with _warning_that(f"restoring an older backup would give {user} access again"):
        records = _Records(client)
        own = ((name, value) for name, value in records.items() if records.is_of_this_cluster(value))
        known = {name: value.get("expires") for name, value in own if value.get("user") == user}
        known |= {each.service_account: each.expires for each in accounts if each.user == user}
        for name in known.keys() - {keep}:
            records.set(name, {"user": user, "expires": known[name], "host": "", "revoked": True})
        records.delete_expired()


def valid_records(client: ApiClient) -> dict[str, Mapping[str, Any]]:
    """Return the records of this cluster's kubeconfigs that still work, by ServiceAccount. Raises KairosError."""
    values = ledger_bucket(client, "values").items()
    plain = {key.removeprefix(PREFIX): value for key, value in values if key.startswith(PREFIX)}
    now = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"
    cluster = client.status()["network_id"]
    found = {}
    for name, value in {**plain, **Signer.signed_values(client, PREFIX)}.items():
        match value:
            case {"user": str(), "host": str(), "expires": str(expires), "revoked": False}:
                if not "" < expires <= now and value.get("cluster") in (None, cluster):
                    found[name] = value
    return found


class _Records:
    """The records that this machine can change: all of them with the operator key, and otherwise the unsigned ones."""

    def __init__(self, client: ApiClient) -> None:
        self._client = client
        self._cluster = client.status()["network_id"]
        self._signer = None
        with suppress(ControlError):  # root on a master manages access without the key
            self._signer = Signer.find(client, "record a colleague's access")
        values = ledger_bucket(client, "values").items()
        self._plain = {key.removeprefix(PREFIX): value for key, value in values if key.startswith(PREFIX)}
        self._signed = Signer.signed_values(client, PREFIX)

    def items(self) -> Iterable[tuple[str, Mapping[str, Any]]]:
        return {**self._plain, **self._signed}.items()

    def is_of_this_cluster(self, value: Mapping[str, Any]) -> bool:
        """Return False for another cluster's record. In doubt a revocation applies, which is the safe mistake."""
        return value.get("cluster") in (None, self._cluster)

    def set(self, name: str, value: Mapping[str, Any]) -> None:
        value = {**value, "cluster": self._cluster}
        if self._signer is None:
            self._client.put(value, "ledger", "values", PREFIX + name)
        elif self._signed.get(name) != value:
            self._signer.set_value(PREFIX + name, value)

    def delete_expired(self) -> None:
        if any(each["code"] == "clock-skew" for each in self._client.status()["findings"]):
            return  # a revocation that only seems to have expired must still protect a restore
        now = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"
        for name, value in self.items():
            if "" < str(value.get("expires") or "") < now:
                if name in self._plain:
                    self._client.delete("ledger", "values", PREFIX + name)
                if name in self._signed and self._signer:
                    self._signer.set_value(PREFIX + name, None)


@contextmanager
def _warning_that(consequence: str) -> Iterator[None]:
    try:
        yield
    except KairosError as error:
        click.echo(printable(f"Warning: {consequence}, because the agent did not record it: {error}"), err=True)
