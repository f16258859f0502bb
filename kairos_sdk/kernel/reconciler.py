"""Keeps the kernel's network configuration in a desired state, and repairs what other programs change."""

from __future__ import annotations

import asyncio
import errno
import logging
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Container, Iterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

from kairos_core.errors import KairosError
from kairos_core.host import netlink
from kairos_core.host.lan_interfaces import is_lan_interface
from kairos_core.model import Command, Finding, FindingKind, Remedy, Severity
from kairos_core.net.prefixes import Prefix
from kairos_sdk.kernel.contention import Contention
from kairos_sdk.kernel.diff import Action, Change, History, describe, diff, updated_history
from kairos_sdk.kernel.events import ROUTING, RoutingFilter, Subscription
from kairos_sdk.kernel.nft import Tables
from kairos_sdk.kernel.state import DesiredLink, DesiredState, ObservedState, Sysctl
from kairos_sdk.kernel.sysctls import read_sysctl, relevant_paths, write_sysctl

__all__ = ["KernelReconciler"]

DEBOUNCE = 0.02
"""Seconds between a notification and the repair, so that the other program can finish a series of changes."""
RETRY = 5.0
"""Seconds until a change that the kernel rejected is tried again."""
RESYNC = 60.0
"""Seconds between comparisons without a notification. The kernel announces no change of most sysctls."""

ROUTE_TAKEN = "this machine has another route there"

_ROUNDS = 4  # the longest chain: MTU, IPv6 sysctl, address, route
_CHECK = "kernel state"
_CONFLICT_REMEDY = Remedy(
    "make the network manager or firewall service leave it alone. To watch the changes, run: ",
    Command("ip monitor"),
    ", or ",
    Command("nft monitor"),
)
_log = logging.getLogger(__name__)

_KERNEL_STATE_CONTESTED = FindingKind("kernel-state-contested", is_per_machine=True)
_NFTABLES_FAILED = FindingKind("nftables-failed", is_per_machine=True)
_ROUTE_TAKEN = FindingKind("route-taken", is_per_machine=True)
_KERNEL_CHANGE_FAILED = FindingKind("kernel-change-failed", is_per_machine=True)


class KernelReconciler:
    """Maintains interfaces, addresses, routes, routing rules, nftables tables and sysctls. Not thread-safe.

    Each component declares its part with `want`, and `running` repairs the union of all parts. Routes, rules and tables
    are deleted when they are no longer wanted. Sysctls keep their value, because other software may need it by then.
    Nothing is repaired while `is_paused` returns True.
    """

    def __init__(self, *, is_paused: Callable[[], Awaitable[bool]] | None = None) -> None:
        self._is_paused = is_paused
        self.failures: dict[Change, str] = {}
        """The reason for each change that the kernel rejects."""
        self.table_failures: dict[str, str] = {}
        """The reason for each nftables table that cannot be loaded or deleted."""
        self._parts: dict[str, DesiredState] = {}
        self._desired = DesiredState()
        self._history = History()
        self._filter = RoutingFilter(self._desired)
        self._wake = asyncio.Event()
        self._loading = asyncio.Lock()
        self._tables = Tables(self._wake.set)
        self._attempts: dict[str, tuple[str | None, float]] = {}  # by table: the failed commands, and when to retry
        self._contention: defaultdict[str, Contention] = defaultdict(Contention)  # by table; "" for everything else
        self._subscription: Subscription | None = None

    def want(self, part: str, state: DesiredState) -> None:
        """Set one named part of the desired network configuration, and apply it to the kernel.

        nftables tables are loaded later, by `running` or `load_tables`.
        """
        if state == self._parts.get(part, DesiredState()):
            return
        before = self._desired
        self._parts[part] = state
        self._desired = DesiredState.union(self._parts.values())
        self._filter = RoutingFilter(self._desired)
        self._wake.set()
        if replace(before, tables={}) != replace(self._desired, tables={}) and (done := self._converge()):
            _log.info("kernel: %s", _summary([str(change) for change in done]))

    async def load_tables(self) -> None:
        """Load the desired nftables tables that are not intact, and delete the unwanted ones. Cheap if all is well."""
        async with self._loading:
            for name in sorted({*self._desired.tables, *self._tables.loaded, *self.table_failures}):
                await self._converge_table(name, self._desired.tables.get(name))

    def has_table(self, name: str) -> bool:
        """Return True if a desired nftables table is loaded, and no other program has changed it."""
        return name in self._desired.tables and self._tables.is_intact(name, self._desired.tables[name])

    def route_failures(self, interface: str) -> dict[Prefix, str]:
        """Return the kernel's error for each rejected route of an interface, keyed by the route's destination."""
        failed = ((change.piece, reason) for change, reason in self.failures.items())
        return {r.destination: why for r, why in failed if isinstance(r, netlink.Route) and r.interface == interface}

    @asynccontextmanager
    async def running(self, after_check: Callable[[], object] = lambda: None) -> AsyncIterator[None]:
        """Repair the network settings while the context is open, and call `after_check` after each check."""
        task = asyncio.create_task(self._run(after_check))
        try:
            yield
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
            self._tables.close()
            if self._subscription is not None:
                self._subscription.close()
                self._subscription = None

    def examine(self, explained: Container[str] = ()) -> Iterator[Finding]:
        """Yield findings about conflicts and failures. Skip the nftables tables and sysctls named in `explained`."""
        for contention in self._contention.values():
            for subject in contention.conflicts(time.monotonic()):
                yield Finding(
                    _CHECK,
                    Severity.WRONG,
                    f"another program keeps changing {subject}",
                    _CONFLICT_REMEDY,
                    kind=_KERNEL_STATE_CONTESTED,
                    subject=str(subject),
                )
        for name, reason in self.table_failures.items():
            if name not in explained:
                message = f"cannot update the nftables table {name}: {reason}"
                yield Finding(
                    _CHECK,
                    Severity.WRONG,
                    message,
                    "install nftables, and use a kernel with nf_tables",
                    kind=_NFTABLES_FAILED,
                    subject=name,
                )
        rejected: dict[str, list[str]] = {}
        for change, reason in self.failures.items():
            if not (isinstance(change.piece, Sysctl) and change.piece.path.rpartition("/")[2] in explained):
                rejected.setdefault(reason, []).append(str(change))
        for reason, changes in rejected.items():
            message = f"cannot {_summary(changes)}: {reason}"
            if reason == ROUTE_TAKEN:
                yield Finding(
                    _CHECK,
                    Severity.NOTE,
                    message,
                    "to use the VPN for this subnet, delete the conflicting route",
                    kind=_ROUTE_TAKEN,
                    subject=changes[0],
                )
            else:
                yield Finding(
                    _CHECK,
                    Severity.WRONG,
                    message,
                    "make this change on the host yourself, or run the agent as root on the host",
                    kind=_KERNEL_CHANGE_FAILED,
                    subject=changes[0],
                )

    async def _run(self, after_check: Callable[[], object]) -> None:
        while True:
            self._wake.clear()
            began = time.monotonic()
            delay = RETRY
            try:
                if self._is_paused is None or not await self._is_paused():
                    await self.load_tables()
                    self._repair()
                    after_check()
                    delay = RETRY if self.failures or self.table_failures else RESYNC
            except Exception:  # one error must not end all repairs
                _log.exception("checking the kernel's network configuration failed; retrying in %g s", RETRY)
            pauses = (each.paused_until for each in self._contention.values() if each.paused_until > began)
            with suppress(TimeoutError):
                async with asyncio.timeout(min((began + delay, *pauses)) - time.monotonic()):
                    await self._wake.wait()
            await asyncio.sleep(DEBOUNCE)

    def _notify(self, message: bytes | None) -> None:
        if not self._wake.is_set() and (message is None or self._filter.matches(message)):
            self._wake.set()

    def _repair(self) -> None:
        if replace(self._desired, tables={}) == DesiredState() and not self.failures:
            return
        self._subscription = self._subscription or Subscription(ROUTING, self._notify)
        if time.monotonic() >= self._contention[""].paused_until:
            failed = set(self.failures)
            if repaired := [change for change in self._converge() if change not in failed]:
                self._note_repair("", [describe(change.piece) for change in repaired])

    def _note_repair(self, table: str, subjects: Sequence[str]) -> None:
        """Log that network settings were repaired, and count the repair to detect a conflict with another program.

        Only the first setting is counted, because an interface that goes down also loses its routes.
        """
        contention = self._contention[table]
        now = time.monotonic()
        if subjects[0] not in contention.conflicts(now):
            _log.warning("repaired %s after a change by another program", _summary(subjects))
        if contention.note(subjects[0], now):
            _log.warning("another program keeps changing %s; the agent now repairs it less often", subjects[0])

    def _converge(self) -> list[Change]:
        """Bring the kernel to the desired state, except for nftables tables. Return the changes that were made."""
        done: dict[Change, None] = {}
        failures: dict[Change, str] = {}
        for remaining in range(_ROUNDS, -1, -1):
            observed = _observe(self._desired)
            changes = diff(self._desired, observed, self._history)
            if not changes or not remaining:
                failures = {change: failures[change] for change in changes if change in failures}
                break
            failures = {change: reason for change in changes if (reason := _try(change))}
            done |= dict.fromkeys(change for change in changes if change not in failures)
            written = {change.piece.path for change in done if isinstance(change.piece, Sysctl)}
            self._history = replace(self._history, sysctls=self._history.sysctls | written)
            if len(failures) == len(changes):
                break
        self._history = updated_history(self._desired, observed, self._history)
        if new := [f"{change}: {reason}" for change, reason in failures.items() if self.failures.get(change) != reason]:
            _log.warning("cannot %s", _summary(new))
        self.failures = failures
        return list(done)

    async def _converge_table(self, name: str, commands: str | None) -> None:
        if commands is not None and self._tables.is_intact(name, commands):
            return
        now = time.monotonic()
        (failed, retry_at) = self._attempts.get(name, (None, 0.0))
        is_repair = self._tables.was_changed(name) and commands == self._tables.loaded[name]
        if (is_repair and now < self._contention[name].paused_until) or (commands == failed and now < retry_at):
            return
        try:
            await (self._tables.delete(name) if commands is None else self._tables.load(name, commands))
        except KairosError as error:
            if self.table_failures.get(name) != str(error):
                _log.warning("cannot update the nftables table %s: %s", name, error)
            self.table_failures[name] = str(error)
            self._attempts[name] = (commands, now + RETRY - 1)
            return
        self.table_failures.pop(name, None)
        self._attempts.pop(name, None)
        if is_repair:
            self._note_repair(name, [f"the nftables table {name}"])


def _observe(desired: DesiredState) -> ObservedState:
    found = ObservedState(interfaces=tuple(netlink.interfaces()), routes=tuple(netlink.all_routes()))
    if desired.forwarded:
        found = replace(found, lan=tuple(each.name for each in found.interfaces if is_lan_interface(each.name)))
    sysctls = {path: value for path in relevant_paths(desired, found) if (value := read_sysctl(path)) is not None}
    return replace(found, rules=tuple(netlink.owned_rules()), sysctls=sysctls)


def _try(change: Change) -> str:
    """Apply one change to the kernel. Return the reason why the kernel rejected it, or "" on success."""
    piece = change.piece
    is_deletion = change.action is Action.DELETE
    try:
        match piece:
            case Sysctl():
                write_sysctl(piece)
            case DesiredLink():
                netlink.configure_interface(piece.name, index=piece.index, mtu=piece.mtu, up=True)
            case netlink.InterfaceAddress():
                (netlink.delete_address if is_deletion else netlink.add_address)(piece.interface, piece.own)
            case netlink.Rule():
                (netlink.delete_rule if is_deletion else netlink.add_rule)(piece)
            case netlink.Route() if is_deletion:
                netlink.delete_route(piece)
            case netlink.Route():
                netlink.add_route(piece, overwrite=change.action is Action.SET)
    except OSError as error:
        is_taken = error.errno == errno.EEXIST and isinstance(piece, netlink.Route)
        return ROUTE_TAKEN if is_taken else error.strerror or str(error)
    return ""


def _summary(texts: Sequence[str]) -> str:
    return ", ".join(texts[:3]) + (f" and {len(texts) - 3} more" if len(texts) > 3 else "")
