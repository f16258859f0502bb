"""The accounts of colleagues (`kairos access`) in a restored cluster, and the ledger's records of them.

The ledger knows what was issued and revoked after the backup. `kairos_app.builtin.access.records` has the format.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from kairos_core import EngineError, JobHost
from kairos_sdk.kubernetes.client import KubernetesClient

logger = logging.getLogger(__name__)

PREFIX = "access/"
"""The key of a record is this prefix and the name of the ServiceAccount."""

RETRY = 2.0
"""Seconds between two attempts to delete the revoked accounts, which work until then."""

_OWNER = "kairos-access"
_USER = "kairos.io/user"
_EXPIRES = "kairos.io/expires"
_BINDINGS = ("ClusterRoleBinding", "RoleBinding")
_NAME = re.compile(r"[a-z0-9][a-z0-9.-]{0,62}")


@dataclass(frozen=True, slots=True, kw_only=True)
class Issued:
    """The record of a kubeconfig. `host` is the master's address in it, or "" if it names no single machine."""

    user: str
    host: str
    is_revoked: bool
    cluster: str = ""  # its network id, if the record has one


@dataclass(frozen=True, slots=True, kw_only=True)
class Account:
    """A user's role in the cluster. Without `namespaces`, it applies to all."""

    user: str
    role: str
    namespaces: tuple[str, ...]


def read_records(*sources: Mapping[str, Any]) -> dict[str, Issued]:
    """Parse untrusted records, by ServiceAccount. A later source wins, but cannot take back a revocation."""
    records: dict[str, Issued] = {}
    for name, value in (item for source in sources for item in source.items()):
        match value:
            case {"user": str(user), "expires": str(expires), "host": str(host), "revoked": bool(is_revoked)}:
                # A revocation counts even after the expiry, because this machine's clock may be wrong.
                is_revoked = is_revoked or (name in records and records[name].is_revoked)
                if _NAME.fullmatch(user) and (is_revoked or not _has_expired(expires)):
                    cluster = str(value.get("cluster", ""))
                    records[name] = Issued(user=user, host=host, is_revoked=is_revoked, cluster=cluster)
    return records


def revoked_accounts(records: Mapping[str, Issued]) -> set[str]:
    """Return the names of the ServiceAccounts whose kubeconfigs were revoked."""
    return {name for name, record in records.items() if record.is_revoked}


async def list_accounts(kubeconfig: str) -> dict[str, Account]:
    """Return the accounts that have not expired, by the name of their ServiceAccount. Raises EngineError."""
    cluster = KubernetesClient(kubeconfig, _OWNER)
    accounts = dict[str, Account]()
    existing = {each["name"] for each in await _service_accounts(cluster)}
    for binding in [each for kind in _BINDINGS for each in await cluster.owned(kind)]:
        metadata = binding["metadata"]
        name = _account_of(metadata)
        expires = metadata.get("annotations", {}).get(_EXPIRES, "")
        if name in existing and _USER in metadata["labels"] and not _has_expired(expires):
            namespaces = accounts[name].namespaces if name in accounts else ()
            namespaces += (metadata["namespace"],) if binding["kind"] == "RoleBinding" else ()
            role = binding["roleRef"]["name"].removeprefix("cluster-")
            accounts[name] = Account(user=metadata["labels"][_USER], role=role, namespaces=namespaces)
    return accounts


async def delete_accounts(kubeconfig: str, names: Collection[str]) -> None:
    """Delete these ServiceAccounts. Their role bindings go first, which acts at once. Raises EngineError."""
    cluster = KubernetesClient(kubeconfig, _OWNER)
    for kind in _BINDINGS:
        for metadata in (each["metadata"] for each in await cluster.owned(kind)):
            if _account_of(metadata) in names:
                await cluster.delete(kind, metadata.get("namespace", ""), metadata["name"])
    for metadata in await _service_accounts(cluster):
        if metadata["name"] in names:
            await cluster.delete("ServiceAccount", _OWNER, metadata["name"])


async def revoke_again(host: JobHost) -> None:
    """Delete the revoked accounts that a restore has brought back to this master. Retries until done.

    With an operator key, only signed revocations count here. `kairos restore` lists the others, and applies them.
    """
    values = host.values(PREFIX) if host.operator is None else host.signed_values(PREFIX)
    names = revoked_accounts(read_records(values))
    reported = ""
    while names:
        try:
            if (kubeconfig := host.kubeconfig) is not None:
                await delete_accounts(kubeconfig.get_secret_value(), names)
                return
        except EngineError as error:
            if str(error) != reported:
                logger.warning("cannot delete the accounts of revoked kubeconfigs yet: %s", error)
            reported = str(error)
        await asyncio.sleep(RETRY)


async def _service_accounts(cluster: KubernetesClient) -> list[Mapping[str, Any]]:
    found = (each["metadata"] for each in await cluster.owned("ServiceAccount"))
    return [each for each in found if each["namespace"] == _OWNER]


def _account_of(binding: Mapping[str, Any]) -> str:
    return str(binding["name"]).removeprefix(f"{_OWNER}-")


def _has_expired(expires: str) -> bool:
    return "" < expires <= f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"
