"""The JSON schema matches the parser, and the reference page documents every key."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from pydantic import BaseModel, Field

from kairos_app.cli.configuration.config_schema import config_schema
from kairos_core.registry.registry import load_plugins

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "configuration.md"


def keys(schema: dict[str, Any], node: dict[str, Any], path: str = "") -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the dotted path and the schema of every key."""
    for key, child in node.get("properties", {}).items():
        named = schema["$defs"][child["$ref"].rpartition("/")[2]] if "$ref" in child else {}
        whole = {**named, **child}
        yield f"{path}{key}", whole
        yield from keys(schema, whole, f"{path}{key}.")


SCHEMA = config_schema()
KEYS = dict(keys(SCHEMA, SCHEMA))


def test_the_schema_allows_blocks_that_belong_to_other_tools() -> None:
    assert SCHEMA["$schema"] == "https://json-schema.org/draft/2020-12/schema"
    assert SCHEMA["$id"] == "urn:kairos:cloud-config:1"
    assert SCHEMA["title"] == "Kairos cloud-config"
    assert SCHEMA["additionalProperties"] is True
    json.dumps(SCHEMA)


def test_the_schema_rejects_unknown_keys_in_kairos_config_blocks() -> None:
    blocks = [path for path, node in KEYS.items() if "properties" in node]
    assert {"p2p", "p2p.vpn", "p2p.auto.ha", "p2p.plugins", "kubevip", "k3s", "k3s-agent"} <= set(blocks)
    assert all(KEYS[path]["additionalProperties"] is False for path in blocks if path != "kairos")
    assert KEYS["kairos"]["additionalProperties"] == {"type": "object"}, "bundles have their settings there"


def test_every_configuration_key_has_a_description_in_the_schema() -> None:
    missing = [path for path, node in KEYS.items() if not path.startswith("kairos.") and "description" not in node]
    assert missing == []


def test_the_schema_marks_secret_settings() -> None:
    assert KEYS["p2p.network_token"]["format"] == "password"
    assert KEYS["p2p.auto.ha.external_db"]["format"] == "password"


def test_the_schema_uses_field_aliases_as_keys() -> None:
    assert "k3s-agent.args" in KEYS
    assert "k3s_agent" not in KEYS


def test_internal_fields_are_not_in_the_schema() -> None:
    assert not {"settings", "warnings"} & set(KEYS)


def test_the_reference_page_names_every_key_of_the_core_and_the_plugins() -> None:
    schema = config_schema(load_plugins().sections())
    paths = {path for path, node in keys(schema, schema) if "properties" not in node}
    assert {"p2p.role", "p2p.volumes.interval", "kubeadm.proxy"} <= paths
    names = {"p2p.ha" if path.startswith("p2p.ha.") else path for path in paths}
    page = PAGE.read_text()
    assert {name for name in names if f"`{name}`" not in page and f"`{name}:" not in page} == set()


class Part(BaseModel):
    size: int = 1


class Settings(BaseModel):
    """The settings of a plugin."""

    mtu: int | None = Field(None, description="Bytes in a packet.")
    part: Part = Part()


def test_a_plugins_keys_are_added_only_to_its_own_section() -> None:
    sections = {"p2p.vpn": Settings, "p2p.file_discovery": Settings, "k3s": Settings}
    schema = config_schema(sections)
    found = dict(keys(schema, schema))
    assert found["p2p.vpn.mtu"] == {"description": "Bytes in a packet.", "type": "integer"}
    assert found["p2p.file_discovery"]["description"] == "The settings of a plugin."
    assert "p2p.file_discovery.part.size" in found
    assert "k3s.mtu" in found
    assert "k3s-agent.mtu" not in found
    assert "p2p.vpn.create" in found
    assert "p2p.vpn.mtu" not in dict(keys(SCHEMA, config_schema()))


def test_every_reference_in_the_schema_resolves() -> None:
    schema = config_schema({"p2p.vpn": Settings})
    text = json.dumps(schema)
    for part in text.split('"#/$defs/')[1:]:
        assert part.partition('"')[0] in schema["$defs"]
