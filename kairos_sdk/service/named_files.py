"""Finds the files of `p2p.files` that a service reads when it starts. No I/O."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from pathlib import PurePosixPath

from kairos_core.config.machine_files import MachineFile
from kairos_sdk.service.definition import File


def named_in(texts: Iterable[str], files: Sequence[MachineFile], data_directory: str) -> list[File]:
    """Return the files that these texts name, directly, by their directory, or through another such file.

    Naming the `data_directory` does not count, because most of it is read while the service runs.
    """
    data = PurePosixPath("/", data_directory)
    found: dict[str, File] = {}
    waiting = list(texts)
    while waiting:
        text = waiting.pop()
        for file in files:
            path = PurePosixPath(file.path)
            directories = (each for each in path.parents if not data.is_relative_to(each))
            if file.path not in found and any(_has_word(text, str(each)) for each in (path, *directories)):
                found[file.path] = File(file.path, file.text, file.mode)
                waiting.append(file.text)
                # A kubeconfig may name its certificates relative to its own directory.
                relative = (each.path for each in files if _has_word(file.text, PurePosixPath(each.path).name))
                waiting.extend(relative)
    return [found[path] for path in sorted(found)]


def _has_word(text: str, word: str) -> bool:
    return re.search(rf"(?<![\w.-]){re.escape(word)}/?(?![\w./@+-])", text) is not None
