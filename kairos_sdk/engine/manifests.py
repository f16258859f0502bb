"""Formats Kubernetes objects as YAML, and quotes the strings that Go's parser would misread. No I/O."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any

import yaml

__all__ = ["format_manifest"]

# Strings to PyYAML, but booleans or numbers to Go's YAML (go-yaml/yaml v2, resolve.go): a name `y`, a digest `12e34`.
_AMBIGUOUS = re.compile(r"[yYnN]$|[-+]?(0[bBoOxX][0-9a-fA-F_]+|\.?[0-9][0-9_]*(\.[0-9_]*)?([eE][-+]?[0-9_]+)?)$")


class _Dumper(yaml.SafeDumper):
    """Writes repeated values in full instead of using YAML anchors, to keep manifests readable."""

    def ignore_aliases(self, data: Any) -> bool:
        return True


_Dumper.add_implicit_resolver("!ambiguous", _AMBIGUOUS, None)


def format_manifest(objects: Iterable[dict[str, Any]]) -> str:
    """Return objects as YAML documents, with their keys in the given order."""
    return yaml.dump_all(objects, Dumper=_Dumper, sort_keys=False)
