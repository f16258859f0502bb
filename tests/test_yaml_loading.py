"""YAML is read as values or as strings, and invalid text is an error."""

from __future__ import annotations

import pytest
import yaml

from kairos_core import ConfigError
from kairos_core.yaml.composer import compose
from kairos_core.yaml.parsers import load_yaml, load_yaml_documents, load_yaml_strings


def test_yaml_documents_can_be_loaded_with_typed_values_or_as_strings() -> None:
    assert load_yaml("a: [1, yes]") == {"a": [1, True]}
    assert load_yaml_strings(b"a: [1, yes]") == {"a": ["1", "yes"]}
    assert load_yaml_documents("a: 1\n---\nb: 2") == [{"a": 1}, {"b": 2}]


def test_tabs_within_a_line_are_white_space() -> None:
    text = "a:\tb\tc \t# comment\nd:\t\n  - [1,\t2]\t\ne: f\t\n  g\n"
    assert load_yaml(text) == {"a": "b\tc", "d": [[1, 2]], "e": "f g"}


@pytest.mark.parametrize("text", [r'"\ud800"', r'"\U00110000"', r'"\UFFFFFFFF"', "!!python/name:os.system", "[", "\0"])
def test_invalid_text_raises_a_yaml_error(text: str) -> None:
    for load in (load_yaml, load_yaml_documents):
        with pytest.raises(yaml.YAMLError):
            load(text)


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("a:\n\tb: 1", "line 2: .* with a tab"),
        ('a: 1\nb: "c', "line 2: a quote"),
        ('a: "\\ud800"', "line 1, .* not YAML"),
    ],
)
def test_an_error_in_the_configuration_names_the_line(text: str, error: str) -> None:
    with pytest.raises(ConfigError, match=error):
        compose("a.yaml", text)
