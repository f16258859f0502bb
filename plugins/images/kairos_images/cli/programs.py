"""Finds an image in Docker or Podman, and has the program save it."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import threading
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import IO

from kairos_core import ControlError
from kairos_images.catalog import parse_name
from kairos_sdk.text import clean

DOCKER = "docker"
PODMAN = "podman"
PROGRAMS = (DOCKER, PODMAN)

PATIENCE = 30.0
"""Seconds for a program to describe an image. Docker Desktop first wakes its virtual machine."""

LAST_WORDS = 1.0
"""Seconds for a program to exit after its output has ended early."""

KEPT_LINES = 10
"""Lines at the end of a program's messages in which its error is looked for."""

_ID = re.compile(r"(?:sha256:)?[0-9a-f]{3,64}")
_UNKNOWN = re.compile(r"no such (?:image|object)|not known|does not exist|failed to find image", re.IGNORECASE)
_FORMAT = "{{.Id}}|{{.Created}}"


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredImage:
    """An image in a program's storage. `name` is its NAME:TAG, or None if the user gave an ID or a digest."""

    program: str
    id: str
    name: str | None
    description: str
    save_arguments: tuple[str, ...]


def is_reference(text: str) -> bool:
    """Return True if a text may be the name or the ID of an image."""
    with suppress(ControlError):
        return not text.startswith((".", "-")) and bool(parse_name(text.partition("@")[0]))
    return False


def find_image(program: str, text: str) -> StoredImage:
    """Find an image by its name or ID. Raises LookupError if it is not there, and ControlError if that is unknown."""
    if shutil.which(program) is None:
        raise LookupError(f"{program} is not installed")
    has_tag = ":" in text.rpartition("/")[2]
    if not has_tag:
        try:
            return _inspect(program, f"{text}:latest")  # or Docker would save all tags
        except LookupError:
            if not _ID.fullmatch(text):
                raise
    return _inspect(program, text)


@contextmanager
def save_image(image: StoredImage) -> Iterator[IO[bytes]]:
    """Provide the output of `save`. If the program fails, raise its message as a ControlError."""
    command = [shutil.which(image.program) or image.program, "save", *image.save_arguments]
    # Both outputs are pipes: AppArmor does not let a snap inherit an open file.
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        messages: deque[bytes] = deque(maxlen=KEPT_LINES)
        reader = threading.Thread(target=_keep_lines, args=(os.dup(process.stderr.fileno()), messages), daemon=True)
        reader.start()
        try:
            yield process.stdout
        except ControlError:
            with suppress(subprocess.TimeoutExpired):
                if process.wait(LAST_WORDS):
                    reader.join(LAST_WORDS)
                    reason = _last_line(b"".join(messages.copy()))
                    raise ControlError(f"`{image.program} save` has failed: {reason}") from None
            raise
        finally:
            process.terminate()


def _keep_lines(descriptor: int, lines: deque[bytes]) -> None:
    """Read a pipe to its end and close it. A program would stop at a full pipe."""
    with open(descriptor, "rb") as pipe:
        for line in pipe:
            lines.append(line)


def _inspect(program: str, reference: str) -> StoredImage:
    name = None if _ID.fullmatch(reference) or "@" in reference else parse_name(reference)
    if program == PODMAN and (ids := _images_in_list(reference)):
        description = f"Podman's manifest list {reference}"
        arguments = ("--multi-image-archive", "--", *ids)
        return StoredImage(
            program=program, id=" ".join(ids), name=name, description=description, save_arguments=arguments
        )
    answer = _ask(program, "image", "inspect", "--format", _FORMAT, "--", reference)
    identity, _, created = answer.removeprefix("sha256:").partition("|")
    built = clean(created, len("2000-01-01 00:00")).replace("T", " ")
    description = f"{program.title()}'s image {reference} (ID {clean(identity, 12)}, built {built})"
    return StoredImage(
        program=program, id=identity, name=name, description=description, save_arguments=("--", reference)
    )


def _images_in_list(reference: str) -> list[str]:
    """Return the IDs of the stored images of a manifest list, or none if it is not a list.

    `podman save` would take only this computer's CPU, and `podman manifest push` writes no file on macOS or Windows.
    """
    try:
        _ask(PODMAN, "manifest", "exists", "--", reference)  # `inspect` alone would ask a registry
        digests = {
            each["digest"] for each in json.loads(_ask(PODMAN, "manifest", "inspect", "--", reference))["manifests"]
        }
    except LookupError, ControlError, ValueError, TypeError:
        return []
    listing = _ask(PODMAN, "images", "--all", "--no-trunc", "--format", "{{.Digest}} {{.ID}}")
    pairs = (line.partition(" ") for line in listing.splitlines())
    return sorted({identity.removeprefix("sha256:") for digest, _, identity in pairs if digest in digests})


def _ask(program: str, *arguments: str) -> str:
    command = [shutil.which(program) or program, *arguments]
    try:
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=PATIENCE, check=False)
    except subprocess.TimeoutExpired:
        raise ControlError(f"{program} has not answered for {PATIENCE:.0f} s") from None
    except OSError as error:
        raise ControlError(f"{program} does not start: {error.strerror}") from None
    if done.returncode == 0:
        return done.stdout.decode(errors="replace").strip()
    message = f"{program} says: {_last_line(done.stderr)}"
    if _UNKNOWN.search(message):
        raise LookupError(message)
    raise ControlError(message)


def _last_line(output: bytes) -> str:
    """Warnings come before the error."""
    lines = output.decode(errors="replace").strip().splitlines() or ["nothing"]
    return clean(lines[-1], 200).rstrip(".")
