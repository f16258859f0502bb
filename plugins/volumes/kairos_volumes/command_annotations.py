"""Reads the command that a pod's annotations ask to run before a backup. No I/O."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from kairos_sdk.errors import OperationError

type Object = Mapping[str, Any]

COMMAND = "kairos.io/backup-command"
CONTAINER = "kairos.io/backup-container"
TIMEOUT = "kairos.io/backup-timeout"

DEFAULT_TIMEOUT = 600
"""Seconds that a command may run, unless its pod says otherwise."""

MAX_TIMEOUT = 2 * 3600
"""The most seconds that a pod may ask for. The container runtime closes a silent stream after four hours."""

MAX_COMMAND = 16_000
"""Characters of a command. It is sent as a part of a URL."""

_DURATION = re.compile(r"(?:([0-9]{1,6})h)?(?:([0-9]{1,6})m)?(?:([0-9]{1,6})s?)?")
_LIST_START = re.compile(r"""\[["']|\[\s+["'][^"']*["']\s*,""")  # a shell line may start with the command `[` too


@dataclass(frozen=True, slots=True, kw_only=True)
class PodCommand:
    """A command for one container. Its arguments may contain secrets. `timeout` is in seconds."""

    pod: Object = field(repr=False)
    container: str
    arguments: Sequence[str] = field(repr=False)
    timeout: int


def plan_commands(pods: Sequence[Object], claims: Collection[str]) -> tuple[list[PodCommand], bool]:
    """Return the commands for some claims of the pods' namespace, and whether they replace the freeze.

    They do so only if every pod that may write has one that can run now. Raises OperationError for a bad annotation.
    """
    commands = []
    needs_freeze = False
    for pod in pods:
        mounts = list(_mounts(pod, claims))
        if not mounts or pod.get("status", {}).get("phase") in ("Succeeded", "Failed"):
            continue
        command = _command_of(pod, [container for container, _ in mounts])
        if command is not None and command.container in _running(pod):
            commands.append(command)
        elif any(is_writable for _, is_writable in mounts):
            needs_freeze = True
    return commands, bool(commands) and not needs_freeze


def _containers(pod: Object) -> list[Object]:
    return [*pod["spec"].get("containers", ()), *(pod["spec"].get("initContainers") or ())]


def _mounts(pod: Object, claims: Collection[str]) -> Iterator[tuple[str, bool]]:
    """Yield the container of each mount of the claims, and whether it may write."""
    sources = {each["name"]: each.get("persistentVolumeClaim") or {} for each in pod["spec"].get("volumes") or ()}
    for container in _containers(pod):
        for mount in container.get("volumeMounts") or ():
            source = sources.get(mount["name"], {})
            if source.get("claimName") in claims:
                yield container["name"], not (source.get("readOnly") or mount.get("readOnly"))


def _running(pod: Object) -> set[str]:
    """Return the containers that run, unless the pod is starting or stopping."""
    status = pod.get("status", {})
    if status.get("phase") != "Running" or pod["metadata"].get("deletionTimestamp"):
        return set()
    states = [*(status.get("containerStatuses") or ()), *(status.get("initContainerStatuses") or ())]
    return {each["name"] for each in states if "running" in each.get("state", {})}


def _command_of(pod: Object, users: Sequence[str]) -> PodCommand | None:
    annotations = pod["metadata"].get("annotations") or {}
    if not (text := annotations.get(COMMAND, "").strip()):
        return None
    container = annotations.get(CONTAINER, "").strip() or users[0]
    if container not in (each["name"] for each in _containers(pod)):
        raise _invalid(pod, CONTAINER, "the name of one of its containers")
    if not (arguments := _arguments(text)):
        raise _invalid(pod, COMMAND, f"a shell line or a JSON list of strings, of at most {MAX_COMMAND} characters")
    if not 0 < (timeout := _seconds(annotations.get(TIMEOUT, "").strip())) <= MAX_TIMEOUT:
        raise _invalid(pod, TIMEOUT, f"a duration of at most {MAX_TIMEOUT // 3600}h (examples: 90s, 30m)")
    return PodCommand(pod=pod, container=container, arguments=arguments, timeout=timeout)


def _arguments(text: str) -> list[str]:
    """Return the arguments of a command, or none if it is invalid."""
    if len(text) > MAX_COMMAND:
        return []
    try:
        value = json.loads(text)
    except ValueError, RecursionError:
        value = None
    if isinstance(value, list):
        is_valid = all(isinstance(each, str) and not re.search("[\0\ud800-\udfff]", each) for each in value)
        return value if is_valid else []
    if _LIST_START.match(text) or "\0" in text:
        return []
    return ["/bin/sh", "-c", text]


def _seconds(text: str) -> int:
    """Return the seconds of a timeout, or 0 if it is invalid."""
    if not text:
        return DEFAULT_TIMEOUT
    if not (found := _DURATION.fullmatch(text)):
        return 0
    hours, minutes, seconds = map(int, found.groups("0"))
    return 3600 * hours + 60 * minutes + seconds


def _invalid(pod: Object, annotation: str, expected: str) -> OperationError:
    """Return the error for an annotation. It omits the value, because all members can read the error."""
    return OperationError(f"the annotation {annotation} of the pod {pod['metadata']['name']} must be {expected}")
