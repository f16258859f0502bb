"""Measures what a simulated machine holds: its files, and the tasks, sockets and objects of its agent."""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import re
from collections import Counter, deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from types import CodeType, FunctionType, MemberDescriptorType, ModuleType

from kairos_testing.lab import Machine
from kairos_testing.virtual.system.kernel import kernel

Footprint = Counter[tuple[str, str]]
"""Amounts by their unit and place."""

LEDGER_WAL = "ledger.db-wal"
"""A place of its own: this file grows with each commit until SQLite starts it again, whatever the ledger holds."""

_ID = re.compile(r"(?<=/)([0-9a-f]{2}|bridge-\w{8}|[^/]*[0-9][^/]{6,})(?=/|$)")
_CONTAINERS = (dict, list, set, frozenset, deque, tuple)
_SHARED = (type, ModuleType, CodeType, logging.Logger)  # all simulated processes have the same ones
_SIMULATION = "kairos_testing.virtual.system"


def footprint_of(machine: Machine) -> Footprint:
    """Measure a machine that is on. No simulated time passes."""
    found = _files_in(str(machine.path("")))
    for process in kernel.processes.values():
        if process.computer.name == machine.name and "kairos_app.cli" in process.command:
            tasks = [task for loop in process.loops for task in asyncio.all_tasks(loop)]
            timers = [each for loop in process.loops for each in loop.timers()]
            found["tasks", ""] += len(tasks)
            found["sockets", ""] += len(process.resources)  # with its pipes and locks
            found.update(items_reachable_from([tasks, timers]))
    return found


def items_reachable_from(roots: Iterable[object]) -> Footprint:
    """Count the items of all containers. Their place is the last attribute of Kairos on the shortest way to them."""
    found: Footprint = Counter()
    seen = {}  # it keeps the objects, so that no id is used twice
    waiting = deque(("the event loop", each) for each in roots)
    while waiting:
        place, value = waiting.popleft()
        if id(value) in seen or isinstance(value, _SHARED):
            continue
        seen[id(value)] = value
        if isinstance(value, _CONTAINERS):
            found["items", place] += len(value)
        waiting.extend(_parts_of(value, place))
    return found


def _parts_of(value: object, place: str) -> Iterator[tuple[str, object]]:
    kind = type(value)
    module = str(kind.__module__)
    if isinstance(value, FunctionType):  # without its globals
        yield from ((place, cell) for cell in value.__closure__ or ())
    elif module.startswith(_SIMULATION) and not isinstance(value, asyncio.Task):
        return
    elif module.startswith("kairos") and not isinstance(value, (*_CONTAINERS, asyncio.Task)):
        yield from ((f"{kind.__name__}.{name}", part) for name, part in _attributes_of(value))
    else:  # those of a coroutine include its local variables
        yield from ((place, part) for part in gc.get_referents(value))


def _attributes_of(value: object) -> Iterator[tuple[str, object]]:
    yield from getattr(value, "__dict__", {}).items()
    for kind in type(value).__mro__:
        for name, slot in vars(kind).items():
            if isinstance(slot, MemberDescriptorType):
                with suppress(AttributeError):
                    yield name, slot.__get__(value)


def _files_in(root: str) -> Footprint:
    """Count the files and bytes in each directory. Those with an id, a version or a random name count as one."""
    found: Footprint = Counter()
    for directory, directories, names in os.walk(root):
        if directory == root:
            directories.remove("proc")
        place = _ID.sub("*", directory.removeprefix(root))
        found["files", place] += len(names) + len(directories)
        for name in names:
            found["bytes", LEDGER_WAL if name == LEDGER_WAL else place] += os.lstat(f"{directory}/{name}").st_size
    return found
