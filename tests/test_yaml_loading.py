"""YAML is read the same with and without libyaml."""

from __future__ import annotations

import random
import re
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from kairos_core import ConfigError
from kairos_core.crypto.token import format_token, new_token
from kairos_core.yaml.composer import compose
from kairos_core.yaml.parsers import load_yaml, load_yaml_documents, load_yaml_strings

ROOT = Path(__file__).parent.parent
SOURCES = ("kairos_*/**/*.py", "testing/kairos_testing/**/*.py", "plugins/*/kairos_*/**/*.py")


@pytest.fixture(params=["as built", "without libyaml"])
def any_pyyaml(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.param == "without libyaml":
        for name in ("CSafeLoader", "CBaseLoader"):
            monkeypatch.delattr(yaml, name, raising=False)


def test_only_one_module_refers_to_the_libyaml_classes() -> None:
    libyaml = re.compile(r"\b(C(Safe|Base|Full|Unsafe)?(Loader|Dumper)|cyaml)\b")
    users = {path for pattern in SOURCES for path in ROOT.glob(pattern) if libyaml.search(path.read_text())}
    assert users == {ROOT / "kairos_core/yaml/parsers.py"}


@pytest.mark.usefixtures("any_pyyaml")
def test_yaml_documents_can_be_loaded_with_typed_values_or_as_strings() -> None:
    assert load_yaml("a: [1, yes]") == {"a": [1, True]}
    assert load_yaml_strings(b"a: [1, yes]") == {"a": ["1", "yes"]}
    assert load_yaml_documents("a: 1\n---\nb: 2") == [{"a": 1}, {"b": 2}]


@pytest.mark.usefixtures("any_pyyaml")
def test_tabs_within_a_line_are_white_space() -> None:
    text = "a:\tb\tc \t# comment\nd:\t\n  - [1,\t2]\t\ne: f\t\n  g\n"
    assert load_yaml(text) == {"a": "b\tc", "d": [[1, 2]], "e": "f g"}


@pytest.mark.usefixtures("any_pyyaml")
@pytest.mark.parametrize("text", [r'"\ud800"', r'"\U00110000"', r'"\UFFFFFFFF"', "!!python/name:os.system", "[", "\0"])
def test_invalid_text_raises_a_yaml_error(text: str) -> None:
    for load in (load_yaml, load_yaml_documents):
        with pytest.raises(yaml.YAMLError):
            load(text)


def test_deep_nesting_raises_a_yaml_error_without_libyaml(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(yaml, "CSafeLoader", raising=False)
    with pytest.raises(yaml.YAMLError, match="nested too deeply"):
        load_yaml("- " * 5000)


@pytest.mark.usefixtures("any_pyyaml")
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


def test_the_validate_command_works_without_the_libyaml_extension(tmp_path: Path) -> None:
    file = tmp_path / "a.yaml"
    file.write_text(f"#cloud-config\np2p:\n  network_token: {format_token(new_token(random.Random(1).choice))}\n")
    code = (
        "import sys; sys.modules['yaml._yaml'] = None\n"
        "import yaml; assert not yaml.__with_libyaml__\n"
        "from kairos_core.cli import kairos; kairos()"
    )
    done = subprocess.run([sys.executable, "-c", code, "validate", file], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
