"""Notices that the cluster's objects have gone back in time, because a disk or a database was rolled back or lost.

Before each snapshot, a master adds the backup's serial to a ConfigMap. That list goes back with the objects, and the
signed records on other machines do not. So a backup that the list lacks has changes that the cluster has lost. This is
a *break*. If only one of several masters goes back, the others still have the list, and there is no break.

    kube-system/kairos-backups    {"serials": "1 2 3", "complete_after": a serial, "break": a `Break` in JSON, or ""}
"""

from __future__ import annotations

import asyncio
import json
import logging
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass, replace

from kairos_core import EngineError, PeerId
from kairos_core.kubernetes.objects import MANAGED_BY
from kairos_fleet.backup.holdings import Holdings
from kairos_fleet.backup.record import MAX_ADOPTED_SERIAL, Break, Listed, Record
from kairos_sdk.kubernetes.client import KubernetesClient

logger = logging.getLogger(__name__)

NAMESPACE = "kube-system"
NAME = "kairos-backups"

OWNER = "kairos"
"""The value of the label `managed-by`, by which a hand-back finds the ConfigMap."""

MAX_SERIALS = 500
"""Backups that the list has. A holder that has been off for longer can no longer show a break."""

TIMEOUT = 15.0
"""Seconds for which a backup waits for the API server. It is then taken without an entry in the list."""

RETRY = 30.0
"""Seconds until a comparison that has failed is repeated."""


@dataclass(frozen=True, slots=True, kw_only=True)
class History:
    """The backups that were taken of the present objects. The `serials` are complete after the serial that is given."""

    serials: tuple[int, ...] = ()
    complete_after: int = 0
    data_break: Break | None = None

    @staticmethod
    def from_data(data: Mapping[str, str]) -> History:
        """Parse the data of the ConfigMap. If that is invalid, nothing is known."""
        try:
            return History(
                serials=tuple(map(int, data["serials"].split())),
                complete_after=int(data["complete_after"]),
                data_break=Break.from_json(json.loads(data["break"])) if data["break"] else None,
            )
        except ValueError, LookupError, TypeError:
            return History()

    def to_data(self) -> dict[str, str]:
        """Return the data of the ConfigMap."""
        return {
            "serials": " ".join(map(str, self.serials)),
            "complete_after": str(self.complete_after),
            "break": json.dumps(self.data_break.to_json()) if self.data_break else "",
        }

    def compared_with(self, backups: Iterable[tuple[int, Break]]) -> History:
        """Note a break if one of these backups is missing. Each is a serial, and the break that its loss means."""
        possible = (each for each in backups if self.complete_after < each[0] <= MAX_ADOPTED_SERIAL)
        missing = [each for each in possible if each[0] not in self.serials]
        if not missing:
            return self
        serial, data_break = max(missing, key=lambda each: each[0])
        return replace(self, complete_after=serial, data_break=data_break)

    def with_backup(self, serial: int) -> History:
        """Add a backup, and forget the oldest if there are too many."""
        serials = (*self.serials, serial)
        complete_after = max([self.complete_after, *serials[:-MAX_SERIALS]])
        return replace(self, serials=serials[-MAX_SERIALS:], complete_after=complete_after)


@dataclass(frozen=True, slots=True, kw_only=True)
class Position:
    """A new backup's place in the history. The fields are those of its `Record`."""

    listed_in: str = ""
    data_break: Break | None = None
    ended_break: Break | None = None


class HistoryKeeper:
    """Compares the list in the cluster with the known backups, and adds new ones. Call one method at a time."""

    def __init__(self, holdings: Holdings, listing: Callable[[], Awaitable[list[Listed]]]) -> None:
        self.data_break: Break | None = None
        """The break that the list had when it was last read."""
        self.listed: list[Listed] = []
        """The backups that the holders had when one of them last came online."""
        self._holdings = holdings
        self._listing = listing
        self._asked: set[PeerId] | None = None
        self._compared: object = None
        self._retry_at = 0.0

    async def watch(self) -> None:
        """Compare again if the API server has restarted, or if there are other backups or holders."""
        if not self._list_id():
            self._compared = None
            self.data_break = None
            return
        await self._ask_new_holders()
        situation = self._list_id(), self._backups()
        if situation == self._compared or time.monotonic() < self._retry_at:
            return
        if await self._update(lambda history: history):
            self._compared = situation
        else:
            self._retry_at = time.monotonic() + RETRY

    async def add(self, serial: int, *, accepts: bool, is_final: bool) -> Position:
        """Add a backup to the list before its snapshot, if possible.

        With `accepts`, it ends a break that the status has shown: the user takes the present objects as right.
        """
        newest = self._holdings.announcements.best(of_current_masters=True)
        shown = newest.data_break if newest else None

        def change(history: History) -> History:
            if accepts and history.data_break == shown:
                history = replace(history, data_break=None)
            return history.with_backup(serial)

        list_id = "" if is_final else self._list_id()
        if list_id:
            await self._ask_new_holders()
        if not (list_id and await self._update(change)):
            self.data_break = shown
            return Position(data_break=shown)
        return Position(listed_in=list_id, data_break=self.data_break, ended_break=None if self.data_break else shown)

    def _list_id(self) -> str:
        """Return the name of the list, which a restore changes. Return "" if this master cannot keep one now."""
        host = self._holdings.host
        cluster = host.cluster
        if host.kubeconfig is None or cluster is None or not cluster.has_data or cluster.has_external_datastore:
            return ""
        return f"{cluster.generation}-{cluster.id}"

    async def _ask_new_holders(self) -> None:
        """The ledger has only each holder's newest backup, which a later one may have replaced already."""
        seen = self._holdings.announcements
        seen.update()
        online = set(filter(seen.is_reachable, seen.newest)) - {self._holdings.host.me.peer}
        if self._asked is None or online - self._asked:
            self.listed = await self._listing()
        self._asked = online

    def _backups(self) -> list[tuple[int, Break]]:
        """Return the backups that the list must have, for `History.compared_with`."""
        holdings = self._holdings
        list_id = self._list_id()
        records: list[Record] = [*holdings.announcements.newest.values(), *holdings.catalogue.records()]
        records += [each.record for each in self.listed]
        inside = [(each.serial, each.data_break or Break.after(each)) for each in records if each.listed_in == list_id]
        return inside + [(each.serial, each) for each in holdings.outside.get(list_id, ())]

    async def _update(self, change: Callable[[History], History]) -> bool:
        """Compare the list, change it, and save it. Return False after a failure."""
        backups = self._backups()  # first, because another master may add one meanwhile
        kubeconfig = self._holdings.host.kubeconfig
        if kubeconfig is None or not self._list_id():
            return False
        try:
            async with asyncio.timeout(TIMEOUT):
                api = KubernetesClient(kubeconfig.get_secret_value(), OWNER)
                present = await api.get("ConfigMap", NAMESPACE, NAME)
                before = History.from_data((present or {}).get("data") or {})
                after = change(before.compared_with(backups))
                fields = {"data": after.to_data()}
                # Both requests fail if another master has written meanwhile.
                if after != before and present:
                    await api.amend({"kind": "ConfigMap", **present}, fields)
                elif after != before:
                    metadata = {"namespace": NAMESPACE, "name": NAME, "labels": {MANAGED_BY: OWNER}}
                    await api.create({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, **fields})
        except (EngineError, TimeoutError) as error:
            logger.info("cannot update the ConfigMap %s/%s: %s", NAMESPACE, NAME, str(error) or "no answer")
            return False
        if after.data_break and after.data_break != before.data_break:
            logger.warning("the cluster's objects have gone back in time. The backup %s is newer", after.data_break.id)
        self.data_break = after.data_break
        return True
