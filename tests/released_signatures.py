"""Prints the public names of each module in the given packages, and their parameters, as JSON.

`test_released_names.py` runs this script on the source of each release.
"""

import inspect
import json
import pkgutil
import re
import sys
from importlib import import_module
from pathlib import Path

SKIPPED = ("__main__", "system.windows", "sitecustomize")
"""The ends of the names of modules that run a program, or that need another platform."""


def parameters(value):
    """Return (name, kind, has a default) for each parameter, or None if the value has no signature."""
    try:
        found = inspect.signature(value).parameters.values()
    except (TypeError, ValueError):
        return None
    return [(each.name, each.kind.name, each.default is not each.empty) for each in found]


def signatures(module):
    for name, value in vars(module).items():
        is_code = inspect.isclass(value) or inspect.isfunction(value)
        if is_code and value.__module__ == module.__name__ and not name.startswith("_"):
            yield name, parameters(value)
            for method, function in vars(value).items() if inspect.isclass(value) else ():
                is_method = inspect.isfunction(function) or isinstance(function, classmethod | staticmethod)
                if is_method and not method.startswith("_"):
                    yield f"{name}.{method}", parameters(getattr(value, method))


def describe(module):
    # Only the source tells where a decorated function, such as a command, was defined.
    defined = re.findall(r"^(?:class|def|async def) ([A-Za-z]\w*)", Path(module.__file__).read_text(), re.MULTILINE)
    return {
        "exported": list(vars(module).get("__all__", ())),
        "defined": [name for name in defined if name in vars(module)],
        "signatures": dict(signatures(module)),
    }


def module_names(package):
    inner = pkgutil.walk_packages(import_module(package).__path__, f"{package}.")
    names = (each.name for each in inner)
    return [package, *(name for name in names if not name.endswith(SKIPPED) and "core.testing" not in name)]


if __name__ == "__main__":
    modules = [name for package in sys.argv[1:] for name in module_names(package)]
    json.dump({name: describe(import_module(name)) for name in modules}, sys.stdout)
