"""Keeps old module paths and names working, with a DeprecationWarning that names the replacement.

The table is `renamed.txt`. It is read only when an import or an attribute lookup would otherwise fail.
"""

from __future__ import annotations

import os
import sys
import warnings
from functools import cache, partial
from importlib import import_module
from importlib.machinery import ModuleSpec
from operator import attrgetter
from types import ModuleType
from typing import Any


class MovedModuleFinder:
    """An import hook that loads the old path of a moved module, and forwards its names to the new module."""

    def find_spec(self, fullname: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if not fullname.startswith("kairos_") or fullname not in _renamed():
            return None
        return ModuleSpec(fullname, self, is_package=True)  # type: ignore[arg-type]  # importlib.abc is slow to import

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        new = _resolve(module.__name__, "")[0]
        current = import_module(new)
        _warn(module.__name__, new)
        module.__doc__ = current.__doc__
        vars(module).update(__getattr__=partial(_forward, module.__name__), __dir__=partial(dir, current))


def keep_old_names(module: str) -> None:
    """Keep the old names of a module's renamed functions and classes working. The module passes its `__name__`."""
    vars(sys.modules[module])["__getattr__"] = partial(_forward, module)


def attribute_alias(new: str) -> Any:
    """Return a property that keeps the released name of an attribute working. It gives no warning."""
    return property(attrgetter(new), lambda self, value: setattr(self, new, value))


def _forward(module: str, name: str) -> Any:
    # Each import from a module asks for `__path__`, which must not load the table.
    new_module, new_name = (module, name) if name == "__path__" else _resolve(module, name)
    if (new_module, new_name) == (module, name):
        raise AttributeError(f"module {module!r} has no attribute {name!r}")
    current = import_module(new_module)
    if name == "__all__":  # for `import *`
        return [each for each in vars(current) if not each.startswith("_")]
    if new_name != name or module not in _renamed():
        _warn(f"{module}.{name}", f"{new_module}.{new_name}")
    return getattr(current, new_name)


def _resolve(module: str, name: str) -> tuple[str, str]:
    """Look up an old module path and name in `renamed.txt`, and return the current ones."""
    table = _renamed()
    if (moved := table.get(f"{module}:{name}")) is not None:
        return _resolve(*moved.split(":"))
    return _resolve(table[module], name) if module in table else (module, name)


@cache
def _renamed() -> dict[str, str]:
    with open(os.path.join(os.path.dirname(__file__), "renamed.txt"), encoding="utf-8") as file:
        return dict(line.split() for line in file if not line.startswith("#"))


def _warn(old: str, new: str) -> None:
    # `warnings` skips the frames of importlib, so this names the importing line.
    warnings.warn(f"{old} is deprecated; use {new}", DeprecationWarning, stacklevel=3)
