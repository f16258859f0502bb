"""Merges a cluster's kubeconfig into a file with other clusters, such as `~/.kube/config`. No I/O.

The user's file is changed as a tree of YAML nodes, and its values are never converted. Each keeps its text and its
quotes, so kubectl reads `True`, `on` or `0123` afterwards as it did before, whatever Python would make of them.
"""

from __future__ import annotations

import re
from typing import Any

import yaml
from yaml import MappingNode, Node, ScalarNode, SequenceNode

from kairos_app.kubeconfig.errors import NameTakenError, UnusableFileError
from kairos_app.kubeconfig.rewrite import (
    SECTIONS,
    NotAKubeconfig,
    of_the_engine,
    parse,
    records_of,
    require_cluster,
    yaml_errors,
)
from kairos_core.yaml.parsers import compose_documents

MAX_NODES = 1_000_000
"""Values in a file, with each alias expanded; a cluster has about 30. A few nested aliases can stand for billions."""

_PLAIN = "tag:kairos,2026:plain"
_NULL = "tag:yaml.org,2002:null"
_STRING = "tag:yaml.org,2002:str"
_MAP = "tag:yaml.org,2002:map"
_LIST = "tag:yaml.org,2002:seq"
_EMPTY = "{apiVersion: v1, kind: Config}"


class _Resolver(yaml.resolver.BaseResolver):
    """Tells only unquoted values from quoted ones, and leaves their types to kubectl."""

    def resolve(self, kind: type[Node], value: Any, implicit: Any) -> str:
        if kind is not ScalarNode:
            return _MAP if kind is MappingNode else _LIST
        if not implicit[0]:
            return _STRING
        return _NULL if value in ("", "~", "null", "Null", "NULL") else _PLAIN


class _Dumper(_Resolver, yaml.BaseDumper):
    __init__ = yaml.BaseDumper.__init__


def merge_kubeconfig(existing: str, ours: str, name: str, *, replace: bool = False, switch: bool = True) -> str:
    """Add a cluster's kubeconfig (`ours`) to an existing kubeconfig. With `switch`, it becomes the current context.

    The new entries are called `name`. Entries of that name are replaced if they belong to the same certificate
    authority, as after an address change or a certificate renewal, and otherwise only with `replace`. The result is
    read again, and must hold everything else unchanged. Comments are lost, as they are with kubectl.

    Raises ConfigError for a conflict or an invalid `existing`, and EngineError for an invalid `ours`. No message quotes
    either file.
    """
    with of_the_engine():
        new = _named(parse(ours), name)
    try:
        root = _read(existing)
        before = _content(root)
        if not replace:
            _require_same(root, new, name)
        for section, body in SECTIONS.items():
            records = _records(root, section)
            at = next((n for n, each in enumerate(records) if _text(each, "name") == name), len(records))
            if body == "context" and at < len(records) and (namespace := _text(records[at], body, "namespace")):
                new[section][0][body].setdefault("namespace", namespace)
            kept = [each for each in records if _text(each, "name") != name]
            _set(root, section, SequenceNode(_LIST, [*kept[:at], *map(_node, new[section]), *kept[at:]]))
        if switch:
            _set(root, "current-context", _node(name))
        if _content(root) == before:
            return existing
        merged: str = yaml.serialize(root, Dumper=_Dumper, width=1 << 30)
        if _content(_read(merged)) != _content(root):
            raise UnusableFileError(
                "the merge would change another entry of the kubeconfig, so the file was not changed. Merge into a new "
                "file with --file FILE, and add that to $KUBECONFIG."
            )
    except NotAKubeconfig as reason:
        raise UnusableFileError(
            f"the file to merge into is not a kubeconfig: {reason}. Fix it; it was not changed."
        ) from None
    return merged


def contexts_of(text: str) -> tuple[str, list[str]]:
    """Return the current context of a kubeconfig, or "", and the names of all. An invalid file has none."""
    try:
        root = _read(text)
        return _text(root, "current-context"), [_text(each, "name") for each in _records(root, "contexts")]
    except NotAKubeconfig:
        return "", []


def require_free_name(other: str, ours: str, name: str) -> None:
    """Raise ConfigError if another file that kubectl reads has a different cluster's entry called `name`."""
    with of_the_engine():
        new = _named(parse(ours), name)
    try:
        _require_same(_read(other), new, name)
    except NotAKubeconfig:
        return  # kubectl reports this itself


def _named(config: dict[str, Any], name: str) -> dict[str, list[dict[str, Any]]]:
    """Return the first cluster and user of a kubeconfig, and a context for them, all renamed to `name`."""
    require_cluster(config)
    first = {section: records_of(config, section, body)[:1] for section, body in SECTIONS.items()}
    context = first["contexts"][0]["context"] if first["contexts"] else {}
    return {
        "clusters": [{**record, "name": name} for record in first["clusters"]],
        "users": [{**record, "name": name} for record in first["users"]],
        "contexts": [{"context": {**context, "cluster": name, "user": name}, "name": name}],
    }


def _require_same(root: Node, new: dict[str, list[dict[str, Any]]], name: str) -> None:
    """Raise ConfigError if an entry called `name`, or a reference to one, belongs to another cluster."""
    ours = new["clusters"][0]["cluster"]
    key = "certificate-authority-data" if "certificate-authority-data" in ours else "server"
    clusters, users, contexts = (_records(root, section) for section in ("clusters", "users", "contexts"))
    same = {_text(each, "name") for each in clusters if _text(each, "cluster", key) == ours.get(key)}
    foreign = [each for each in contexts if _text(each, "context", "cluster") not in {*same, name}]
    taken = {
        "cluster": name not in same and any(_text(each, "name") == name for each in clusters),
        "context": any(_text(each, "name") == name for each in foreign),
        "user": any(_text(each, "context", "user") == name for each in foreign)
        or (name not in same and any(_text(each, "name") == name for each in users)),
    }
    for kind, is_taken in taken.items():
        if is_taken:
            raise NameTakenError(
                f"the kubeconfig already has another {kind} called {name!r}. Merge under another name with --context "
                f"NAME, or replace that {kind} with --replace."
            )


def _read(text: str) -> MappingNode:
    """Parse a kubeconfig as kubectl does: only its first document counts, and `kind` is optional."""
    with yaml_errors():
        documents = compose_documents(text, _Resolver)
    if any(each.tag != _NULL for each in documents[1:]):
        raise NotAKubeconfig("it has a second YAML document, which kubectl ignores and a merge would lose")
    if not documents or documents[0].tag == _NULL:
        return _read(_EMPTY)
    root = documents[0]
    if not isinstance(root, MappingNode):
        raise NotAKubeconfig("it is not a mapping")
    if _text(root, "kind") not in ("", "Config"):
        raise NotAKubeconfig("its kind is not Config")
    root.flow_style = root.flow_style and text != _EMPTY
    _content(root)  # rejects endless aliases
    return root


def _get(node: Node | None, key: str) -> Node | None:
    """Return a mapping's value, also from a merge key (`<<`). As in kubectl, the last of several wins."""
    for name, value in reversed(node.value) if isinstance(node, MappingNode) else ():
        if name.value == key:
            found: Node = value
            return found
        if (name.tag, name.value) == (_PLAIN, "<<"):
            for each in value.value if isinstance(value, SequenceNode) else [value]:
                if (merged := _get(each, key)) is not None:
                    return merged
    return None


def _text(node: Node | None, *keys: str) -> str:
    for key in keys:
        node = _get(node, key)
    return str(node.value) if isinstance(node, ScalarNode) and node.tag != _NULL else ""


def _set(root: MappingNode, key: str, value: Node) -> None:
    at = max((n for n, (name, _) in enumerate(root.value) if name.value == key), default=len(root.value))
    root.value[at : at + 1] = [(ScalarNode(_PLAIN, key), value)]


def _records(root: Node, section: str) -> list[Node]:
    records = _get(root, section)
    if records is None or records.tag == _NULL:
        return []
    if not isinstance(records, SequenceNode):
        raise NotAKubeconfig(f"its {section} are not a list")
    if not all(isinstance(each, MappingNode) or each.tag == _NULL for each in records.value):
        raise NotAKubeconfig(f"an entry of its {section} is not a mapping")
    return list(records.value)


def _node(value: Any) -> Node:
    """Convert one of our values. A string gets quotes unless every YAML reader takes it for a string."""
    if isinstance(value, dict):
        return MappingNode(_MAP, [(_node(key), _node(each)) for key, each in value.items()])
    if isinstance(value, list):
        return SequenceNode(_LIST, list(map(_node, value)))
    if not isinstance(value, str):
        return ScalarNode(_NULL, "null") if value is None else ScalarNode(_PLAIN, str(value).lower())
    is_word = re.fullmatch(r"(?!(?:y|n|yes|no|on|off|true|false|null)$)[a-z][\w+/=.-]*", value, re.I | re.A)
    return ScalarNode(_PLAIN if is_word else _STRING, value)


def _content(root: Node) -> object:
    """Return all that a YAML reader learns from a tree, for comparisons. Raises NotAKubeconfig."""
    count = 0

    def visit(node: Node) -> object:
        nonlocal count
        if (count := count + 1) > MAX_NODES:
            raise NotAKubeconfig(f"it has more than {MAX_NODES} values")
        if isinstance(node, MappingNode):
            return node.tag, [(visit(key), visit(value)) for key, value in node.value]
        if isinstance(node, SequenceNode):
            return node.tag, [visit(each) for each in node.value]
        return _normalized(node)

    with yaml_errors():
        return visit(root)


def _normalized(scalar: Node) -> tuple[str, str]:
    """Return a scalar's tag and text, after giving it a form that PyYAML writes without a tag wherever it stands."""
    if scalar.tag == _NULL:
        scalar.value = "null"
    elif scalar.tag == _PLAIN and not re.fullmatch(r"(?!-$|---|\.\.\.)[\w+/=.<-]+", scalar.value, re.A):
        scalar.tag = _STRING  # it is no number or boolean, and may need quotes
    return scalar.tag, scalar.value
