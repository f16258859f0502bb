"""Generates the JSON schema of a cloud-config, for completion and validation in editors."""

from __future__ import annotations

import json
from collections.abc import Mapping
from copy import deepcopy
from typing import Any

from pydantic import TypeAdapter
from pydantic.json_schema import GenerateJsonSchema, JsonSchemaValue

from kairos_core.config.introspection import Model, is_open
from kairos_core.config.legacy import INSTALLER_KEYS, LEGACY_KEYS
from kairos_core.config.migration import ENABLE, ENABLED
from kairos_core.config.sections import CloudConfig

DIALECT = "https://json-schema.org/draft/2020-12/schema"
SCHEMA_ID = "urn:kairos:cloud-config:1"


def config_schema(sections: Mapping[str, Model] | None = None) -> dict[str, Any]:
    """Return the JSON schema (draft 2020-12) of the Kairos configuration, including the installed plugins' sections.

    Other tools' blocks are allowed beside ours; unknown keys within ours are not.
    """
    made = TypeAdapter(CloudConfig).json_schema(schema_generator=_ForEditors)
    definitions: dict[str, Any] = made.pop("$defs", {})
    schema = {
        "$schema": DIALECT,
        "$id": SCHEMA_ID,
        **made,
        "title": "Kairos cloud-config",
        "additionalProperties": True,
        "$defs": definitions,
    }
    schema["properties"]["kairos"] = _legacy()
    p2p = _child(schema, schema, "p2p")
    p2p["properties"]["ha"] = {"$ref": "#/$defs/Ha", "deprecated": True, "description": "Deprecated; use p2p.auto.ha."}
    for section, model in sorted((sections or {}).items()):
        _add_section(schema, section.split("."), model)
    _add_switches(schema)
    _prune(schema)
    return schema


class _ForEditors(GenerateJsonSchema):
    """A JSON schema generator that omits pydantic's automatic titles and null types, which clutter an editor."""

    def field_title_should_be_set(self, schema: Any) -> bool:
        return False

    def nullable_schema(self, schema: Any) -> JsonSchemaValue:
        return self.generate_inner(schema["schema"])

    def default_schema(self, schema: Any) -> JsonSchemaValue:
        made = super().default_schema(schema)
        if made.get("default", ...) is None:
            del made["default"]
        return made


def _legacy() -> dict[str, Any]:
    return {
        "type": "object",
        "deprecated": True,
        "description": "Deprecated; use p2p. Bundles still read their settings from here.",
        "properties": {key: {"deprecated": True} for key in (*LEGACY_KEYS, *sorted(INSTALLER_KEYS))},
        "additionalProperties": {"type": "object"},
    }


def _add_switches(schema: dict[str, Any]) -> None:
    """Add `enabled` as an alias of `enable`, and the reverse, where the parser accepts it."""
    for paths, known, other in ((ENABLE, "enable", "enabled"), (ENABLED, "enabled", "enable")):
        for path in paths:
            if path[0] in schema["properties"]:
                target = schema
                for key in path:
                    target = _child(schema, target, key)
                target["properties"][other] = target["properties"][known]


def _add_section(schema: dict[str, Any], path: list[str], model: Model) -> None:
    """Add a plugin's settings to the JSON schema of its section, next to the settings of the core."""
    prefix = ".".join(path)
    # A plugin's definitions get the section as a prefix: two plugins may both call a model `Settings`.
    made = TypeAdapter(model).json_schema(ref_template=f"#/$defs/{prefix}.{{model}}", schema_generator=_ForEditors)
    for name, definition in made.pop("$defs", {}).items():
        schema["$defs"][f"{prefix}.{name}"] = definition
    target = schema
    for key in path:
        target = _child(schema, target, key)
    for key, value in made.get("properties", {}).items():
        target.setdefault("properties", {}).setdefault(key, value)
    target.setdefault("type", "object")
    if "description" in made:
        target.setdefault("description", made["description"])
    target["additionalProperties"] = is_open(model)


def _child(schema: dict[str, Any], parent: dict[str, Any], key: str) -> dict[str, Any]:
    """Return the JSON schema of one configuration key, for the caller to modify. A missing schema is created.

    A reference is replaced by a copy of what it names: `k3s` and `k3s-agent` share one definition, and a
    plugin may add to one of them only.
    """
    child: dict[str, Any] = parent.setdefault("properties", {}).setdefault(key, {"type": "object"})
    reference = child.pop("$ref", None)
    if reference is not None:
        definition = deepcopy(schema["$defs"][reference.rpartition("/")[2]])
        child.update({**definition, **child})
    return child


def _prune(schema: dict[str, Any]) -> None:
    """Remove definitions that nothing refers to any more."""
    used = json.dumps(schema)
    unused = [name for name in schema["$defs"] if f'"#/$defs/{name}"' not in used]
    for name in unused:
        del schema["$defs"][name]
    if unused:
        _prune(schema)
