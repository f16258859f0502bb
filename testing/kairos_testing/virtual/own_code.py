"""Tells Kairos' own code from that of a plugin's author, whose runs get a warning where those of Kairos fail."""

from __future__ import annotations

import os
import site
import sys
from collections.abc import Iterable
from importlib.metadata import entry_points
from typing import Any

import kairos_core
from kairos_core.registry.builtin_names import is_own

_IN_A_CLONE = ("kairos_core", "kairos_sdk", "kairos_app", "plugins", "testing", "tests", "bench")


def is_own_code(files: Iterable[str]) -> bool:
    """Return True if each of these files belongs to Kairos, to its tests or to a library."""
    clone = os.path.dirname(kairos_core.__path__[0])
    installed = (os.path.dirname(os.__file__), *site.getsitepackages(), site.getusersitepackages())
    own = (*(f"{clone}/{top}/" for top in _IN_A_CLONE), *(f"{each}/" for each in installed), "<")  # <frozen runpy>
    third_party = tuple(_third_party_paths())
    return all(each.startswith(own) and not each.startswith(third_party) for each in files)


def _third_party_paths() -> Iterable[str]:
    plugins: Any = entry_points()  # `plugins.install` has limited them to those of Kairos' groups
    for entry in plugins:
        module = sys.modules.get(entry.module.partition(".")[0])
        if module and entry.dist and not is_own(entry.dist.name):
            yield from (f"{each}/" for each in getattr(module, "__path__", ()))
            yield from filter(None, [module.__file__])
