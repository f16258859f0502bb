"""Parses cloud-config files into a `Config`, or raises one error that lists the problems.

Steps: read each file, nest keys with dots, merge later files over earlier ones, rewrite deprecated settings, check
for unknown keys, then validate the values with the core's models and each plugin's model.
"""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache, reduce
from typing import Any

from pydantic import TypeAdapter, ValidationError

from kairos_core.config.applied_keys import with_usual_keys
from kairos_core.config.dotted_keys import nest_dotted_keys
from kairos_core.config.edgevpn_env import apply_edgevpn_env
from kairos_core.config.error_messages import Problem, dotted, from_validation, mark_of, nearest, raise_any, unknown_key
from kairos_core.config.introspection import Model, is_open, select
from kairos_core.config.key_paths import Sections, blocks_of, has_named_entries, known_keys, models_at
from kairos_core.config.legacy import LEGACY_BLOCKS, modernise
from kairos_core.config.migration import (
    Migration,
    nest_misplaced_keys,
    nest_unindented_keys,
    repair_arguments,
    report_changed_values,
    unify_enable_keys,
)
from kairos_core.config.misplaced_keys import OTHER_TOOLS, Places, ignored_keys
from kairos_core.config.mistakes import config_mistakes, unused_engines
from kairos_core.config.proxy_mistakes import proxy_mistakes
from kairos_core.config.sections import CloudConfig, Config
from kairos_core.config.warnings import ENGINE_BLOCKS, config_warnings, wants_kubernetes
from kairos_core.errors import ConfigError
from kairos_core.settings import Settings
from kairos_core.yaml.loader import read_document
from kairos_core.yaml.tree import Mark, YamlNode, merge, printable, without_node

_EXTENDED = ("k3s", "k3s-agent", "kubevip", "p2p.vpn")
"""The blocks of the core to which a plugin adds keys."""


MAX_DESCRIBED = 64
"""Unknown keys for which a suggestion or a missing plugin is looked for. Each takes milliseconds."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class UnknownKey:
    """A key that no model reads. `problem` is the error that it causes, if any."""

    path: str
    problem: Problem | None
    is_misspelt: bool = False
    may_be_of_plugin: bool = True
    enables_engine: bool = False
    advice: str = ""  # where the key would be read


def parse_config(
    documents: Sequence[tuple[str, str]],
    sections: Sections | None = None,
    *,
    excuse: Callable[[UnknownKey], str] = lambda _: "",
) -> Config:
    """Parse cloud-config files, given as (name, text) in merge order.

    Mappings are merged, lists are combined, and for scalars the later file wins. `sections` maps a section's path
    ("p2p.mdns") to the settings model of the plugin that reads it. An absent section whose model has required keys is
    omitted from `Config.settings`. If `excuse` returns a reason for an unknown key, that key only causes a warning.

    Raises ConfigError with up to five lines, each with file, line, path, the problem and the expected value. It never
    shows a secret.
    """
    sections = sections or {}
    tree = rewritten(documents, sections)
    problems = list(tree.problems)
    unchecked = []
    for key in (*_unknown_keys(tree.root, sections), *_missing_engines(tree.root, sections)):
        if reason := excuse(key):
            unchecked.append(key.path)
            tree.warnings.append(f"{key.path} was not checked, because {reason}" + (key.advice and f". {key.advice}"))
        elif key.problem:
            problems.append(key.problem)
    config, found = _core(tree.root)
    settings, refused = _settings(tree.root, sections)
    raise_any([*problems, *found, *refused])
    assert config is not None
    mistakes = tuple(map(printable, (*tree.mistakes, *_mistakes(config, settings, tree.root, sections))))
    warnings = (*map(printable, (*tree.warnings, *config_warnings(config, tree.root))), *mistakes)
    ours = {field.name: getattr(config, field.name) for field in dataclasses.fields(config)}
    return Config(**ours, settings=settings, warnings=warnings, unchecked=tuple(unchecked), mistakes=mistakes)


def _mistakes(config: CloudConfig, settings: dict[str, object], root: YamlNode, sections: Sections) -> Iterator[str]:
    """Yield the settings of a valid configuration that cannot be obeyed. Commands and the agent get them from here."""
    yield from ignored_keys(root, sections).values()
    yield from config_mistakes(config, root)
    yield from proxy_mistakes(config)
    yield from unused_engines(config, root, sections)
    for section, values in settings.items():
        for keys, mistake in values.find_mistakes() if isinstance(values, Settings) else ():
            path = (*section.split("."), *keys)
            yield f"{mark_of(root, path)}: {dotted(path)} {mistake}."


def rewritten(documents: Sequence[tuple[str, str]], sections: Sections) -> Migration:
    """Read and merge configuration files, and rewrite deprecated settings. Raises ConfigError for invalid YAML."""
    tree = _read(documents, sections)
    blocks = blocks_of(sections)
    report_changed_values(tree, (*blocks, *LEGACY_BLOCKS))
    known = {block: known_keys((block,), sections) for block in blocks}
    nest_unindented_keys(tree, known, OTHER_TOOLS)
    modernise(tree)
    unify_enable_keys(tree)
    nest_misplaced_keys(tree, sections)
    repair_arguments(tree, blocks)
    apply_edgevpn_env(tree)
    _drop_p2p_without_token(tree)
    return tree


def _drop_p2p_without_token(tree: Migration) -> None:
    """If Kubernetes is enabled and the `p2p` block has no token, drop the block, so that Kubernetes runs standalone.

    An empty token asks for that, as in upstream Kairos. An absent one was forgotten, or its key is misspelt.
    """
    block = tree.root.at(("p2p",))
    if block is None or not isinstance(block.value, dict) or not wants_kubernetes(tree.root):
        return
    token = block.children.get("network_token")
    if token is not None and token.value not in (None, ""):
        return
    tree.root = without_node(tree.root, ("p2p",))
    message = f"{block.mark}: p2p has no network_token, so it has no effect: Kubernetes runs on this machine alone."
    if not block.children or (token is not None and token.value == ""):
        tree.warnings.append(message)
    else:
        tree.mistakes.append(f"{message} Set p2p.network_token, or remove the block.")


def _read(documents: Sequence[tuple[str, str]], sections: Sections) -> Migration:
    roots = [YamlNode({}, Mark(0, documents[0][0] if documents else "no file", 1))]
    warnings: list[str] = []
    problems: list[Problem] = []
    errors: list[str] = []
    for order, (name, text) in enumerate(documents):
        try:
            document = read_document(name, text, order)
        except ConfigError as error:
            errors.append(str(error))
            continue
        root, contradictions = nest_dotted_keys(document.root, sections)
        roots.append(with_usual_keys(root))
        problems += contradictions
        warnings += document.warnings
    if errors:
        raise ConfigError("\n".join(errors[:5]))
    tree = Migration(reduce(merge, roots))
    tree.warnings += warnings
    tree.problems += problems
    return tree


def _core(root: YamlNode) -> tuple[CloudConfig | None, list[Problem]]:
    try:
        return _validate(CloudConfig, root), []
    except ValidationError as error:
        return None, from_validation(error, root, CloudConfig)


def _settings(root: YamlNode, sections: Sections) -> tuple[dict[str, object], list[Problem]]:
    settings: dict[str, object] = {}
    problems: list[Problem] = []
    for section, model in sections.items():
        path = tuple(section.split("."))
        node = root.at(path)
        present = node is not None and node.value is not None
        try:
            settings[section] = _validate(model, node if node is not None and present else YamlNode({}, root.mark))
        except ValidationError as error:
            if present:
                problems.extend(from_validation(error, root, model, path))
        except ConfigError as error:  # a plugin's validator supplies its own message
            mark = node.mark if node is not None else root.mark
            problems.append(Problem(mark, section, f": {error}"))
    return settings, problems


def _validate(model: Model, node: YamlNode) -> Any:
    """Validate a section with strict JSON types: the string "yes" is not a boolean, and "2" is not a number."""
    hashable: Any = model  # mypy cannot see that a class with __eq__ is hashable
    return _checker(hashable).validate_json(json.dumps(select(node, model)), strict=True)


@lru_cache(maxsize=64)  # creating a TypeAdapter is much slower than using it
def _checker(model: Model) -> TypeAdapter[Any]:
    return TypeAdapter(model)


def _unknown_keys(root: YamlNode, sections: Sections) -> Iterator[UnknownKey]:
    blocks = ((block, node) for block in blocks_of(sections) if (node := root.at((block,))) is not None)
    found = (each for block, node in blocks for each in _unknown_below(node, (block,), sections))
    for count, (node, path, known) in enumerate(sorted(found, key=lambda each: each[0].mark)):
        if count < MAX_DESCRIBED:
            yield _describe_unknown(node, path, known, sections)
        else:
            yield UnknownKey(path=dotted(path), problem=Problem(node.mark, dotted(path), " is an unknown key."))


def _missing_engines(root: YamlNode, sections: Sections) -> Iterator[UnknownKey]:
    """Yield the blocks of missing engines. An enabled k0s is an error: upstream Kairos would run it."""
    for block in (block for blocks in ENGINE_BLOCKS.values() for block in blocks):
        if block in blocks_of(sections) or block not in root.children:
            continue
        node = root.at((block, "enabled"))
        if block in ENGINE_BLOCKS["k0s"] and node is not None and node.value is True:
            what = (
                " is true, but no engine for k0s is installed. Use the k3s block, or run: "
                "kairos plugins install --official engine_k0s"
            )
            yield UnknownKey(path=block, problem=Problem(node.mark, f"{block}.enabled", what), enables_engine=True)
        else:
            yield UnknownKey(path=block, problem=None)


def _unknown_below(
    node: YamlNode, path: tuple[str, ...], sections: Sections
) -> Iterator[tuple[YamlNode, tuple[str, ...], set[str]]]:
    """Yield the value and the path of each unknown key, and the keys that its block accepts."""
    known = set(known_keys(path, sections))
    is_map = has_named_entries(path, sections)
    if not (known or is_map) or any(is_open(model) for model in models_at(path, sections)):
        return  # a map of any keys and values, such as `env`
    for key, child in node.children.items():
        if key not in known and not is_map:
            yield child, (*path, key), known
            continue
        items = child.value if isinstance(child.value, list) else [child]
        for item in items:
            yield from _unknown_below(item, (*path, key), sections)


def _describe_unknown(node: YamlNode, path: tuple[str, ...], known: set[str], sections: Sections) -> UnknownKey:
    problem = unknown_key(node, path, known)
    parent = ".".join(path[:-1])
    similar = nearest(path[-1], known)
    is_misspelt = similar is not None
    if similar and node.children:  # a plugin's section may have a similar name, but then it has other keys
        meant = (*path[:-1], similar)
        accepted = known_keys(meant, sections)
        is_misspelt = any(nearest(key, accepted) for key in node.children)
    is_section = parent == "p2p" and "." not in path[-1] and (node.value is None or isinstance(node.value, dict))
    advice = Places(sections).advice(path[:-1], path[-1], node)
    if advice:
        problem = dataclasses.replace(problem, what=f" is an unknown key. {advice}")
    lacks_plugin = bool(sections) and parent in _EXTENDED and parent not in sections
    if lacks_plugin and not is_misspelt and not advice:
        hint = f" Further keys need the plugin for {parent}, which is not loaded. See: kairos plugins list"
        problem = dataclasses.replace(problem, what=problem.what + hint)
    may_be_of_plugin = (is_section or lacks_plugin) and not is_misspelt
    return UnknownKey(
        path=problem.path, problem=problem, is_misspelt=is_misspelt, may_be_of_plugin=may_be_of_plugin, advice=advice
    )
