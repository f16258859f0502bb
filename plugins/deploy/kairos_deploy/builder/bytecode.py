"""Compiles the archive's modules, if this Python has the same version as the archive's."""

from __future__ import annotations

import marshal
import sys
import warnings
from importlib.util import MAGIC_NUMBER, source_hash
from pathlib import PurePosixPath

from kairos_app.install.tarball import Tree

PYTHON_VERSION = "3.15"
"""The archive's Python. A change of it is an upgrade step for third-party plugins with compiled code."""

CACHE_TAG = f"cpython-{PYTHON_VERSION.replace('.', '')}"
CAN_COMPILE = sys.implementation.cache_tag == CACHE_TAG

_UNCHECKED_HASH = (1).to_bytes(4, "little")  # PEP 552: valid whatever the files' times


def with_bytecode(tree: Tree) -> Tree:
    """Add the bytecode of all modules, or else the file that makes sitecustomize.py compile them at the first start."""
    if not CAN_COMPILE:
        return tree | {"lib/UNCOMPILED": b""}
    compiled: Tree = {}
    with warnings.catch_warnings(action="ignore"):
        for name, source in tree.items():
            if name.startswith("lib/") and name.endswith(".py") and isinstance(source, bytes):
                code = compile(source, name, "exec", dont_inherit=True, optimize=0)
                path = PurePosixPath(name)
                header = MAGIC_NUMBER + _UNCHECKED_HASH + source_hash(source)
                compiled[f"{path.parent}/__pycache__/{path.stem}.{CACHE_TAG}.pyc"] = header + marshal.dumps(code)
    return tree | compiled
