"""Imports some modules of a library whose `__init__.py` would import all the others."""

from __future__ import annotations

import sys
import threading
from collections.abc import Sequence
from importlib import import_module
from importlib.util import find_spec, module_from_spec
from types import ModuleType


def import_parts(package: str, names: Sequence[str]) -> list[ModuleType]:
    """Import modules of a package without running its `__init__.py`. `names` are relative to the package.

    The modules do not stay in `sys.modules`, so a plugin that imports the package later gets all of it, in the usual
    order. Another thread could see the incomplete package, so a process with threads imports all of it. Raises
    ImportError.
    """
    if threading.active_count() == 1 and package not in sys.modules and (spec := find_spec(package)):
        sys.modules[package] = module_from_spec(spec)
        try:
            return _import(package, names)
        except ImportError, AttributeError:
            pass  # in this version of the library, a module needs a name from `__init__.py`
        finally:
            _forget(package)
    return _import(package, names)


def _import(package: str, names: Sequence[str]) -> list[ModuleType]:
    return [import_module(f"{package}.{name}") for name in names]


def _forget(package: str) -> None:
    for name in list(sys.modules):
        if name.partition(".")[0] == package:
            del sys.modules[name]
