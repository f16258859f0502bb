"""Finds the manifests among the files of `p2p.files`, and the objects in them. No I/O.

Kubernetes distributions apply these files by themselves, and delete each object that a file no longer has.

Source: k3s-io/k3s, pkg/deploy/controller.go, which RKE2 runs too; docs.k0sproject.io, "Manifest Deployer".
"""

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import yaml

from kairos_core.yaml.parsers import load_yaml

_OF_K3S = re.compile(r".*/server/manifests/(.+/)?(?P<addon>[^./]+)(\.[^/]*)?\.(?i:ya?ml|json)")
_OF_K0S = re.compile(r".*/k0s/manifests/[^/]+/[^/]+\.yaml")
_SEPARATOR = re.compile(r"^---[ \t]*(?:#.*)?\r?(?:\n|\Z)", re.MULTILINE)


def is_manifest(path: str) -> bool:
    """Return True if a Kubernetes distribution deploys the file at this absolute path."""
    return bool(addon_of(path) or _OF_K0S.fullmatch(path))


def addon_of(path: str) -> str:
    """Return the name of the Addon with which k3s tracks a file, or "" if k3s does not deploy it.

    Files whose names are the same up to the first dot share an Addon, even if they are in different directories.
    """
    match = _OF_K3S.fullmatch(path)
    return match["addon"] if match else ""


def objects_in(text: str) -> dict[str, str]:
    """Return the document of each object in a manifest, by a name such as `Secret shop/password`.

    The name omits the namespace `default`. Invalid documents are left out.
    """
    found: dict[str, str] = {}
    for document in _SEPARATOR.split(text.removeprefix("\ufeff")):
        with suppress(yaml.YAMLError, ValueError):
            found.update(_objects(document))
    return found


def with_documents(text: str, documents: list[str]) -> str:
    """Return a manifest with more documents at its end."""
    return "---\n".join(f"{each.removesuffix('\n')}\n" for each in (text, *documents))


def _objects(document: str) -> Iterator[tuple[str, str]]:
    match _parse(document):
        case {"items": list(items)}:
            yield from ((name, json.dumps(each, default=str)) for each in items if (name := _name_of(each)))
        case item if name := _name_of(item):
            yield name, document


def _parse(document: str) -> Any:
    with suppress(ValueError, RecursionError):  # YAML refuses the tabs that JSON may have
        return json.loads(document)
    return load_yaml(document)


def _name_of(item: Any) -> str:
    match item:
        case {"kind": str(kind), "metadata": {"name": name, **metadata}}:
            namespace = metadata.get("namespace") or "default"
            return f"{kind} {name}" if namespace == "default" else f"{kind} {namespace}/{name}"
    return ""
