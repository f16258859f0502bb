"""Each setting that the manual prints is in effect or an error, if it is typed as printed into the cluster's file."""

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
from kairos_app.cli.configuration.validate import validate
from kairos_app.doctor.effective_config import effective_settings
from kairos_app.install.agent_config import agent_config
from kairos_core import ConfigError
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


@pytest.mark.parametrize(
    ("name", "value"), [each for each in PRINTED if each[1] not in ("", '""') and not each[0].startswith("kairos.")]
)
def test_a_printed_value_takes_effect_as_it_is_printed(clusters_file: str, name: str, value: str) -> None:
    nested = "{" + name.replace(".", ": {") + f": {value}" + "}" * (name.count(".") + 1)
    typed, expected = (parse(clusters_file, text) for text in (f"{name}: {value}", nested))
    assert typed == expected
    assert_in_effect(clusters_file, nested)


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


@pytest.mark.parametrize(
    "line", ["disable_dht: true", "k3s: {registries: {configs: {a.example: {auth: {password: hunter2}}}}}"]
)
def test_every_way_into_the_configuration_refuses_a_mistake_with_the_same_error(tmp_path: Path, line: str) -> None:
    text = f"p2p:\n  network_token: {TOKEN}\n{line}\n"
    file = tmp_path / "etc/kairos/kairos.yaml"
    file.parent.mkdir(parents=True)
    file.write_text(text)
    for program in (tmp_path / "usr/lib/systemd/systemd", tmp_path / PROGRAM.relative_to("/")):
        program.parent.mkdir(parents=True)
        program.touch()
    validated = CliRunner().invoke(validate, [str(file)])
    assert validated.exit_code == 1
    [error] = validated.stderr.removeprefix("Error: ").splitlines()
    assert error.startswith(f"{file}, line 3: ")
    assert "hunter2" not in error

    assert str(CliRunner().invoke(install, ["--root", str(tmp_path)]).exception) == error
    with pytest.raises(ConfigError, match=re.escape(error)):
        check_file(ConfigFile.parse(file, text))
    with pytest.raises(ConfigError, match=re.escape(error)):
        agent_config([(str(file), text)], load_plugins(), tmp_path)


def test_apply_refuses_a_file_with_a_misplaced_setting(tmp_path: Path) -> None:
    file = tmp_path / "change.yaml"
    file.write_text("p2p.dns: true\ndisable_dht: true\n")
    with pytest.raises(ConfigError, match="line 2: disable_dht has no effect here"):
        _read(file, [])
    file.write_text("p2p.dns: true\n")
    assert list(_read(file, [])) == [("p2p", "dns")]
