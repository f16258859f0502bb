"""Finds the image that the user means: in a file, in Docker or in Podman, and for the CPUs of the nodes."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import IO

from kairos_core import ControlError
from kairos_images.catalog import MAX_FILES
from kairos_images.cli.archive import Variant
from kairos_images.cli.programs import PROGRAMS, StoredImage, find_image, is_reference, save_image
from kairos_sdk.text import clean

FILE = "file"
ORIGINS = (*PROGRAMS, FILE)

STANDARD_INPUT = "-"

MAX_LISTED = 10
"""Names or platforms in an error."""

ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm", "armv8l": "arm"}
"""Go's names for those of `uname -m`, where they differ."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Source:
    """Where an image is: at a path, or `stored` in a program. `notes` say which program could not be asked."""

    text: str
    description: str
    stored: StoredImage | None = None
    notes: tuple[str, ...] = ()


def find_source(text: str, origin: str | None = None) -> Source:
    """Find the one image that `text` names, in one of the `ORIGINS` or in any. Raises ControlError, OSError."""
    if text == STANDARD_INPUT:
        if sys.stdin is None or sys.stdin.isatty():
            raise ControlError("standard input has no archive. Example: docker save shop:1 | kairos image push -")
        return Source(text=text, description="standard input")
    found: dict[str, Source] = {}
    problems = []
    notes = []
    if origin in (None, FILE):
        try:
            found[FILE] = Source(text=text, description=_describe_path(text))
        except LookupError as error:
            problems.append(str(error))
    for program in PROGRAMS:
        if origin == program or (origin is None and is_reference(text)):
            try:
                stored = find_image(program, text)
                found[program] = Source(text=text, description=stored.description, stored=stored)
            except LookupError as error:
                problems.append(str(error))
            except ControlError as error:
                problems.append(str(error))
                notes.append(f"Not searched: {error}")
    if not found:
        raise ControlError(f"cannot find {text}: {'; '.join(problems)}. Build it first, or give the path of an archive")
    source = _the_only_one(found)
    return replace(source, notes=tuple(notes)) if source.stored else source


def _describe_path(text: str) -> str:
    path = Path(text)
    if not os.path.exists(text):
        raise LookupError(f"there is no file {text!r}")
    if not path.is_dir():
        return f"the file {text}" if path.is_file() else f"the pipe {text}"
    if not (path / "index.json").is_file():  # such as the directory with the application's source
        raise LookupError(f"the directory {text!r} is not an OCI directory, because it has no index.json")
    return f"the OCI directory {text}"


def _the_only_one(found: Mapping[str, Source]) -> Source:
    if len({each.stored.id if each.stored else None for each in found.values()}) > 1:
        listed = " and ".join(each.description for each in found.values())
        options = " or ".join(f"--from {origin}" for origin in found)
        raise ControlError(f"nothing was pushed, because the name is ambiguous: {listed}. Choose one with {options}")
    return list(found.values())[-1]  # `docker` may be a script that runs Podman


@contextmanager
def open_source(source: Source | str) -> Iterator[IO[bytes] | Path]:
    """Provide the content of a source, for `open_archive`. Raises ControlError, OSError."""
    if isinstance(source, str):
        source = find_source(source)
    if source.stored:
        with save_image(source.stored) as saved:
            yield saved
    elif source.text == STANDARD_INPUT:
        yield sys.stdin.buffer
    elif os.path.isdir(source.text):
        yield Path(source.text)
    else:
        with open(source.text, "rb") as file:
            yield file


def choose_image(named: Mapping[str, list[Variant]], name: str | None) -> tuple[str, list[Variant]]:
    """Return the name under which to push, and the image. `name` is the requested one. Raises ControlError."""
    if name is not None:
        for own in (name, name[name.index(":") :]):
            if own in named:
                return name, named[own]
    if not named:
        raise ControlError("the archive has no image")
    if len(named) > 1:
        names = [f"NAME{each}" if each.startswith(":") else each or "one without a name" for each in named]
        raise ControlError(f"the archive has several images ({', '.join(names[:MAX_LISTED])}). Choose one with --name")
    [(own, variants)] = named.items()
    if name is None and own[:1] in ("", ":"):
        raise ControlError("the image has no name. Give it one, for example: --name shop:1")
    return name or own, variants


def choose_variants(variants: Sequence[Variant], nodes: Mapping[str, str], *, partial: bool) -> list[Variant]:
    """Return the variants that the nodes can run. `nodes` has each one's `uname -m`. Raises ControlError."""
    needed = {node: ARCHITECTURES.get(machine, machine) for node, machine in nodes.items()}
    linux = [each for each in variants if each.platform["os"] == "linux"]
    usable = [each for each in linux if each.platform["architecture"] in needed.values()]
    present = {each.platform["architecture"] for each in usable}
    lacking = [f"{node} needs linux/{cpu}" for node, cpu in sorted(needed.items()) if cpu not in present]
    if not usable or (lacking and not partial):
        built = ", ".join(f"{each.platform['os']}/{each.platform['architecture']}" for each in variants[:MAX_LISTED])
        advice = ". To run it only on the other nodes, add --partial" if usable else ""
        raise ControlError(
            clean(f"nothing was pushed: the image is for {built}, but {', '.join(lacking[:3])}. ", 400)
            + _build_advice(set(needed.values()))
            + advice
        )
    if len({each.config for each in usable}) > len({str(each.platform) for each in usable}):
        raise ControlError(
            "there are several images for one CPU, and no name tells them apart. Save only one of them. "
            "Each `podman build --manifest` adds to its list, so run `podman manifest rm NAME` before a new build"
        )
    if (count := 1 + sum(len(each.layers) + 2 for each in usable)) > MAX_FILES:
        raise ControlError(f"the image has {count} files, and the limit is {MAX_FILES}. Build it with fewer layers")
    return usable


def _build_advice(cpus: set[str]) -> str:
    platforms = clean(",".join(sorted(f"linux/{cpu}" for cpu in cpus)))
    advice = f"Build it with: docker build --platform {platforms}"
    if len(cpus) == 1:
        return advice
    # With -t, Podman keeps only one CPU. The cache of Podman 4.3 can give one CPU's image to the other.
    advice += " (this needs buildx and Docker's containerd image store)"
    return f"{advice}. With Podman, use a new tag: podman build --no-cache --platform {platforms} --manifest NAME:TAG"
