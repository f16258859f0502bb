"""Alternative spellings from real files are accepted, and other tools' keys are ignored."""

from typing import Annotated, Any, ClassVar

import pytest

from kairos_core.config import Config, parse_config
from kairos_core.errors import ConfigError
from kairos_core.model import Role
from kairos_core.settings import Settings, setting


def read(text: str, sections: dict[str, Any] | None = None) -> Config:
    return parse_config([("a.yaml", text)], sections)


def test_the_keys_enable_and_enabled_are_interchangeable(token: str) -> None:
    config = read(f"""
p2p: {{network_token: {token}, auto: {{enabled: true, ha: {{enabled: true, master_nodes: 2}}}}}}
kubevip: {{enabled: false, eip: 192.0.2.7}}
k3s: {{enable: true}}
k3s-agent: {{enable: false}}
""")
    assert config.p2p is not None
    assert (config.p2p.auto.enable, config.p2p.auto.ha.enable, config.kubevip.enable) == (True, True, False)
    assert (config.k3s.enabled, config.k3s_agent.enabled, config.warnings) == (True, False, ())


def test_conflicting_values_for_enable_and_enabled_are_an_error(token: str) -> None:
    with pytest.raises(ConfigError, match=r"p2p\.auto\.enabled contradicts p2p\.auto\.enable \(a\.yaml, line 1\)"):
        read(f"p2p: {{network_token: {token}, auto: {{enable: true, enabled: false}}}}")


@pytest.mark.parametrize("block", ["c3os", "Kairos"])
def test_a_config_block_under_the_former_project_name_works_with_a_warning(token: str, block: str) -> None:
    config = read(f"{block}:\n  network_token: {token}\n  role: master\n  offline: true\nvpn: {{DHCP: 'false'}}")
    assert config.p2p is not None
    assert (config.p2p.role, config.p2p.vpn.env) == (Role.MASTER, {"DHCP": "false"})
    assert config.warnings[0] == f"a.yaml, line 1: {block} is a deprecated name for the p2p block; use p2p."


def test_the_kairos_block_may_contain_bundle_and_installer_settings(token: str) -> None:
    config = read(f"""
p2p: {{network_token: {token}}}
kairos:
  entangle: {{enable: true}}
  crds: {{version: 1}}
  offline: true
  reboot: false
  device: /dev/sda
  poweroff: false
""")
    assert config.warnings == ()


def test_a_misspelt_key_in_the_kairos_block_is_still_an_error(token: str) -> None:
    for wrong in ("network_tokn: x", "haa: {enable: true}", "colour: red"):
        with pytest.raises(ConfigError, match="is an unknown key"):
            read(f"p2p: {{network_token: {token}}}\nkairos: {{{wrong}}}")


@pytest.mark.parametrize(
    ("text", "expected"), [("fd00::1", "fd00::1"), ("192.0.2.7, fd00::110", "192.0.2.7,fd00::110"), ("''", None)]
)
def test_the_elastic_ip_may_have_one_ipv4_and_one_ipv6_address(text: str, expected: str | None) -> None:
    quoted = text if text == "''" else f"'{text}'"
    assert read(f"kubevip: {{eip: {quoted}}}").kubevip.eip == expected


@pytest.mark.parametrize("text", ["192.0.2.7,192.0.2.8", "192.0.2.7,", "192.0.2.7,fd00::1,fd00::2"])
def test_an_invalid_list_of_elastic_ips_is_rejected(text: str) -> None:
    with pytest.raises(ConfigError, match=r"kubevip\.eip: "):
        read(f"kubevip: {{eip: '{text}'}}")


def test_any_network_id_string_is_converted_to_a_valid_unique_id(token: str) -> None:
    names = ["dev", "My Cluster", "my cluster", "Zürich", "a" * 33, "🚀", "a/b", "", "x" * 1000]
    ids = [read(f"p2p: {{network_token: {token}, network_id: '{name}'}}").p2p.network_id for name in names]  # type: ignore[union-attr]
    assert ids[0] == "dev"
    assert ids[1].startswith("my-cluster-")
    assert ids[7] == "kairos"
    assert len(set(ids)) == len(names)
    assert all(len(each) <= 32 and each.replace("-", "").isalnum() and each.isascii() for each in ids)


def test_setting_minimum_nodes_to_zero_selects_the_default(token: str) -> None:
    settings = read(f"p2p: {{network_token: {token}, minimum_nodes: 0}}").p2p
    assert settings is not None
    assert settings.nodes_to_start == 2


def test_a_long_dash_before_a_flag_is_read_as_hyphens_with_a_warning(token: str) -> None:
    config = read("k3s:\n  args:\n  - ––disable=traefik —debug\n  - —v 3\n  - --label=a–b\n  - 5 – 7")
    assert config.k3s.args == ("--disable=traefik --debug", "-v 3", "--label=a–b", "5 – 7")
    assert [warning.partition(":")[0] for warning in config.warnings[:2]] == ["a.yaml, line 3", "a.yaml, line 4"]


class Outer(Settings):
    """Plugin settings with a nested mapping."""

    STRAYS: ClassVar[dict[str, frozenset[str]]] = {"config": frozenset(("enablebgp", "eip"))}
    eip: str = setting(default="", description="An own key.")
    config: Annotated[dict[str, Any], "open"] = setting(default_factory=dict, description="Others.")


def test_misplaced_plugin_settings_are_moved_to_the_right_section_with_a_warning() -> None:
    config = read("kubevip:\n  eip: 192.0.2.7\n  enableBGP: true", {"kubevip": Outer})
    assert config.settings["kubevip"] == Outer(eip="192.0.2.7", config={"enableBGP": True})
    assert config.warnings[0] == (
        "a.yaml, line 3: kubevip.enableBGP is read as kubevip.config.enableBGP. Move it there."
    )


def test_non_breaking_spaces_and_invisible_characters_in_arguments_are_repaired() -> None:
    config = read("k3s:\n  enabled: true\n  args:\n  - --disable\u00a0trae\u00adfik\u00a0\u2014debug\n  - --label=ü")
    assert config.k3s.args == ("--disable traefik --debug", "--label=ü")
    assert "a.yaml, line 4: k3s.args[0] has no-break spaces" in config.warnings[0]
