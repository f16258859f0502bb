"""Formats Kubernetes objects as YAML, and quotes the strings that Go's parser would misread. No I/O."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from kairos_core.yaml.verbatim import dump_yaml


def format_manifest(objects: Iterable[dict[str, Any]]) -> str:
    """Return objects as YAML documents, with their keys in the given order."""
    return dump_yaml(*objects)
