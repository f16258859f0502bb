"""Each setting that the manual prints is in effect or reported, if it is typed as printed into the cluster's file."""

from __future__ import annotations

import re
import textwrap
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner
from kairos_deploy.config_file import ConfigFile
from kairos_deploy.file_check import check_file
from kairos_deploy.new_config import Choices, new_config
from kairos_fleet.cli.apply import _read

from kairos_app.cli.agent.install import install
from kairos_app.cli.agent.start import read_config
from kairos_app.cli.configuration.validate import validate
from kairos_app.doctor.effective_config import effective_settings
from kairos_core import ConfigError
from kairos_core.agent.assembly import make_parts
from kairos_core.config import Config, parse_config
from kairos_core.config.key_paths import blocks_of
from kairos_core.registry.registry import load_plugins
from kairos_core.yaml.composer import compose
from kairos_core.yaml.tree import leaves
from tests.cli.test_install import PROGRAM
from tests.test_docs import PAGES, SECTIONS, TOKEN, YAML, Fence, prose

BLOCKS = "|".join((*blocks_of(SECTIONS), "kairos"))
PRINTED = sorted(
    {
        found
        for page in PAGES
        for found in re.findall(rf"`((?:{BLOCKS})(?:\.[\w-]+)+)(?:: ([^`]+))?`", prose(page))
        if not re.search(r"\.(yaml|yml|service|env|conf|io|sh|log|py|pyz|exe|tar\.gz)$", found[0])
        or found[0].endswith(".env")
    }
)
"""The name of each setting in the manual's sentences and tables, and its value if it is printed with one."""

EXAMPLES = [fence for fence in YAML if re.search(rf"(?m)^ *({BLOCKS}):", fence.text)]
"""The manual's blocks of settings, without those for Kubernetes' own files."""


@pytest.fixture(scope="module")
def clusters_file(tmp_path_factory: pytest.TempPathFactory) -> str:
    """The text that `kairos init` writes."""
    home = tmp_path_factory.mktemp("home")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("HOME", str(home))
        patch.setenv("XDG_CONFIG_HOME", str(home / ".config"))
        config = new_config(home / "kairos.yaml", Choices(nodes=3, k3s_version="v1.36.3+k3s1"))
    return config.text.replace(str(config.summary.vpn_subnet), "10.1.0.0/24")  # the manual's, not a random one


def parse(*texts: str) -> Config:
    return parse_config([("file", text) for text in texts], SECTIONS)


def test_the_manual_has_settings_to_check() -> None:
    assert len(PRINTED) > 150
    assert len(EXAMPLES) > 10
    assert {("p2p.disable_dht", "true"), ("p2p.minimum_nodes", "1"), ("p2p.apps.private", "")} <= set(PRINTED)


def test_each_printed_name_is_reported_with_its_line_and_the_nested_form(clusters_file: str) -> None:
    first = clusters_file.count("\n") + 1
    for lines in (dict(PRINTED), dict.fromkeys(dict(PRINTED), "")):  # with the printed values, and without any
        warnings = parse(clusters_file + "".join(f"{name}: {value}\n" for name, value in lines.items())).warnings
        assert len(warnings) == len(lines)
        for number, (name, warning) in enumerate(zip(lines, warnings, strict=True), first):
            assert warning.startswith(f"file, line {number}: {name} has no effect here. ")
            assert f"{name.rpartition('.')[2]}: …}}" in warning


@pytest.mark.parametrize(("name", "value"), [each for each in PRINTED if each[1] and not each[0].startswith("kairos.")])
def test_a_printed_value_takes_effect_in_the_form_that_its_warning_shows(
    clusters_file: str, name: str, value: str
) -> None:
    [warning] = parse(f"{clusters_file}{name}: {value}\n").warnings
    form = warning.partition("of its own: ")[2].replace("…", value)
    assert_in_effect(clusters_file, form)


@pytest.mark.parametrize("name", sorted({name for name, _ in PRINTED if name.startswith("p2p.")}))
def test_a_printed_name_inside_the_p2p_block_is_refused_with_the_nested_form(name: str) -> None:
    with pytest.raises(ConfigError, match=r"Write each part of the name as a key of its own: p2p: \{"):
        parse(f"p2p:\n  network_token: {TOKEN}\n  {name}: x\n")


@pytest.mark.parametrize("fence", EXAMPLES, ids=str)
def test_a_printed_block_takes_effect_or_the_error_says_where_its_keys_go(clusters_file: str, fence: Fence) -> None:
    text = re.sub(r"network_token:.*", f"network_token: {TOKEN}", textwrap.dedent(fence.text))
    if yaml.safe_load(text).keys() & yaml.safe_load(clusters_file).keys():
        with pytest.raises(ConfigError, match="Move its keys into the first block"):
            parse(clusters_file + text)
    else:
        assert parse(clusters_file + text) == parse(clusters_file, text)
    is_whole_file = "network_token" in text
    assert_in_effect("" if is_whole_file else clusters_file, text)


def assert_in_effect(clusters_file: str, text: str) -> None:
    """Check that each key of a text is the source of a setting, once it is merged into the cluster's file."""
    settings, _ = effective_settings([("file", clusters_file), ("text", text)], SECTIONS)
    from_text = [each.path for each in settings if each.mark and each.mark.file == "text"]
    from_file = [each.path for each in settings if each.mark and "[" in each.path]  # a list may have the item already
    for path, _ in leaves(compose("text", text).root):
        name = re.sub(r"enabled?$", "enable", ".".join(path))
        assert any(each.startswith(name) for each in (*from_text, *from_file)), name


def test_every_way_into_the_configuration_gives_the_same_warnings(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    text = (
        f"p2p:\n  network_token: {TOKEN}\n  proxy: {{url: 'http://ann:hunter2@proxy:3128'}}\n"
        "k3s: {registries: {configs: {a.example: {auth: {username: ann}}}}}\n"
        "p2p.disable_dht: true\n"
    )
    file = tmp_path / "etc/kairos/kairos.yaml"
    file.parent.mkdir(parents=True)
    file.write_text(text)
    for program in (tmp_path / "usr/lib/systemd/systemd", tmp_path / PROGRAM.relative_to("/")):
        program.parent.mkdir(parents=True)
        program.touch()
    printed = {
        "validate": CliRunner().invoke(validate, [str(file)]).stderr,
        "install": CliRunner().invoke(install, ["--root", str(tmp_path)]).stderr,
    }
    check_file(ConfigFile.parse(file, text))
    printed["deploy"] = capsys.readouterr().err
    _read(file, [])
    printed["apply"] = capsys.readouterr().err
    plugins = load_plugins()
    of_agent = make_parts(read_config(lambda: [(str(file), text)], plugins), plugins, tmp_path, "node").warnings

    expected = [line.removeprefix("Warning: ") for line in printed["validate"].splitlines()]
    assert len(expected) == 3
    assert of_agent[:3] == expected
    for command, output in printed.items():
        assert [output.count(each) for each in expected] == [1, 1, 1], command
        assert "hunter2" not in output
