"""The CLI's client that reads other machines' logs, findings and settings. The operator key stays in this process."""

from __future__ import annotations

import math
import time
from base64 import b64decode
from collections.abc import Generator, Sequence
from contextlib import closing, suppress
from itertools import islice
from typing import Any

from kairos_app.api.client import waiting_for
from kairos_app.cli.signing import Signer, too_old_for_token
from kairos_core import ControlError, PeerId
from kairos_core.cluster.machine_names import safe_name
from kairos_fleet.remote.request import MAX_BUNDLE, MAX_FINDINGS, MAX_LINE, MAX_SETTINGS, REPAIRS, Query, to_sign
from kairos_fleet.rollout.planning import Machine
from kairos_sdk.errors import OperationError
from kairos_sdk.findings import read_details

LONGEST_WAIT = 600.0
"""Seconds that a whole answer may take, unless it follows a log."""

MAX_OBJECTS = 10_000
"""Objects that are read of one master's manifests."""

_FIELDS = ("check", "verdict", "message", "remedy")


class RemoteClient:
    """Sends signed requests through the local agent. The answers are untrusted. All methods raise ControlError."""

    def __init__(self, signer: Signer, timeout: float = LONGEST_WAIT) -> None:
        self._api = signer.client
        self._signer = signer
        self._timeout = timeout

    def log(self, machine: Machine, query: Query) -> Generator[str]:
        """Yield the lines of a log. They may contain control characters."""
        with closing(self._items(machine, query)) as items:
            for item in islice(items, None if query.follow else query.lines):
                yield str(item)[:MAX_LINE]

    def doctor(self, machine: Machine, *, with_bundle: bool) -> tuple[list[dict[str, Any]], bytes]:
        """Return a machine's findings, and its support bundle if requested."""
        findings: list[dict[str, Any]] = []
        bundle = bytearray()
        with closing(self._items(machine, Query(subject="bundle" if with_bundle else "doctor"))) as items:
            for item in items:
                try:
                    if "bundle" in item:
                        bundle += b64decode(item["bundle"], validate=True)
                    else:
                        findings.append(_finding(item))
                except KeyError, TypeError, ValueError:
                    raise OperationError("the remote machine's answer is not valid") from None
                if len(findings) > MAX_FINDINGS or len(bundle) > MAX_BUNDLE * with_bundle:
                    raise OperationError("the remote machine's answer is too large")
        if not findings or (with_bundle and not bundle):
            raise OperationError("the remote machine's answer is incomplete")
        return findings, bytes(bundle)

    def own_settings(self, machine: Machine) -> dict[str, Any]:
        """Return the settings in a machine's own files, as `kairos config` shows them. A list's item is `NAME[0]`."""
        return dict(self._pairs(machine, Query(subject="settings"), MAX_SETTINGS))

    def limits(self, machine: Machine) -> dict[str, Any]:
        """Return the settings that keep backups on a machine, whether they are its own or applied."""
        return dict(self._pairs(machine, Query(subject="limits"), MAX_SETTINGS))

    def deployed_objects(self, machine: Machine, paths: Sequence[str]) -> dict[str, list[str]]:
        """Return the objects that a master has deployed from the manifest at each path."""
        found = self._pairs(machine, Query(subject="objects", paths=paths), MAX_OBJECTS)
        return {path: [str(name) for each, name in found if each == path] for path in paths}

    def _pairs(self, machine: Machine, query: Query, limit: int) -> list[tuple[str, Any]]:
        with closing(self._items(machine, query)) as items:
            found = list(islice(items, limit + 1))
        is_valid = all(isinstance(each, list) and len(each) == 2 and isinstance(each[0], str) for each in found)
        if not is_valid or len(found) > limit:
            raise OperationError("the remote machine's answer is not valid")
        return [(name, _bounded(value)) for name, value in found]

    def foreign_files(self, machine: Machine, paths: Sequence[str]) -> list[str]:
        """Return those of the paths at which a machine has a file that is not from Kairos."""
        with closing(self._items(machine, Query(subject="files", paths=paths))) as items:
            found = list(islice(items, len(paths)))
        return [path for path in paths if path in found]

    def result(self, machine: Machine, query: Query) -> dict[str, Any]:
        """Return the answer to a query that has a single result."""
        with closing(self._items(machine, query)) as items:
            found = list(islice(items, 2))
        if len(found) != 1 or not isinstance(found[0], dict):
            raise OperationError("the remote machine's answer is not valid")
        return found[0]

    def _items(self, machine: Machine, query: Query) -> Generator[Any]:
        if not machine.is_alive:
            raise OperationError("the machine is offline. See: kairos status")
        name = safe_name(machine.name, machine.peer)
        if str(machine.peer) in self._signer.outdated and query.subject not in REPAIRS:
            raise OperationError(too_old_for_token([name]))
        with waiting_for(name):
            opened = self._api.post({"peer": str(machine.peer)}, "remote")
        text = query.encode()
        signed = to_sign(machine.peer, PeerId.parse(opened["caller"]), opened["challenge"], text)
        signature = self._signer.key.sign(signed)
        message = {"query": text, "signature": signature.hex()}
        deadline = math.inf if query.follow else time.monotonic() + self._timeout
        try:
            while time.monotonic() < deadline:
                with waiting_for("" if query.follow else name):  # a log may be quiet
                    page = self._api.post(message, "remote", opened["session"])
                message = {}
                if not isinstance(page.get("items"), list):
                    raise OperationError("the remote machine's answer is not valid")
                yield from page["items"]
                if page.get("done"):
                    return
            raise OperationError(f"the remote machine's answer is not complete after {self._timeout:.0f} s")
        finally:
            with suppress(ControlError):
                self._api.delete("remote", opened["session"])


def _bounded(value: Any) -> Any:
    """Return a setting's value as a number, a boolean, an empty list or bounded text."""
    return value if isinstance(value, int | float) or value in (None, []) else str(value)[:MAX_LINE]


def _finding(item: Any) -> dict[str, Any]:
    """Return a machine's finding as bounded text. Raises KeyError or TypeError."""
    texts = {name: str(item[name])[:MAX_LINE] for name in _FIELDS}
    details = read_details(item, texts["remedy"])
    return {**texts, **details, "commands": list(details["commands"])}
