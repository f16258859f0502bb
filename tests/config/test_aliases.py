"""Words from real files that mean the same as ours are taken, and those of others are left alone."""

from typing import Annotated, Any, ClassVar

import pytest

from kairos_core.config import Config, parse_config
from kairos_core.errors import ConfigError
from kairos_core.model import Role
from kairos_core.settings import Settings, setting


def read(text: str, sections: dict[str, Any] | None = None) -> Config:
    return parse_config([("a.yaml", text)], sections)


def test_enabled_and_enable_are_one_word(token: str) -> None:
    config = read(f"""
p2p: {{network_token: {token}, auto: {{enabled: true, ha: {{enabled: true, master_nodes: 2}}}}}}
kubevip: {{enabled: false, eip: 192.0.2.7}}
k3s: {{enable: true}}
k3s-agent: {{enable: false}}
""")
    assert config.p2p is not None
    assert (config.p2p.auto.enable, config.p2p.auto.ha.enable, config.kubevip.enable) == (True, True, False)
    assert (config.k3s.enabled, config.k3s_agent.enabled, config.warnings) == (True, False, ())


def test_enabled_that_contradicts_enable_is_an_error(token: str) -> None:
    with pytest.raises(ConfigError, match=r"p2p\.auto\.enabled contradicts p2p\.auto\.enable \(a\.yaml, line 1\)"):
        read(f"p2p: {{network_token: {token}, auto: {{enable: true, enabled: false}}}}")


@pytest.mark.parametrize("block", ["c3os", "Kairos"])
def test_a_block_from_before_the_project_was_renamed_works_and_is_named(token: str, block: str) -> None:
    config = read(f"{block}:\n  network_token: {token}\n  role: master\n  offline: true\nvpn: {{DHCP: 'false'}}")
    assert config.p2p is not None
    assert (config.p2p.role, config.p2p.vpn.env) == (Role.MASTER, {"DHCP": "false"})
    assert config.warnings[0] == f"a.yaml, line 1: {block} is an old name of the block p2p; write p2p."


def test_the_kairos_block_may_hold_what_bundles_and_the_installer_read(token: str) -> None:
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
def test_an_elastic_ip_may_have_one_address_of_each_kind(text: str, expected: str | None) -> None:
    quoted = text if text == "''" else f"'{text}'"
    assert read(f"kubevip: {{eip: {quoted}}}").kubevip.eip == expected


@pytest.mark.parametrize("text", ["192.0.2.7,192.0.2.8", "192.0.2.7,", "192.0.2.7,fd00::1,fd00::2"])
def test_other_lists_of_elastic_ips_are_errors(text: str) -> None:
    with pytest.raises(ConfigError, match=r"kubevip\.eip: "):
        read(f"kubevip: {{eip: '{text}'}}")


def test_any_text_names_a_cluster_and_different_texts_different_ones(token: str) -> None:
    names = ["dev", "My Cluster", "my cluster", "Zürich", "a" * 33, "🚀", "a/b", "", "x" * 1000]
    ids = [read(f"p2p: {{network_token: {token}, network_id: '{name}'}}").p2p.network_id for name in names]  # type: ignore[union-attr]
    assert ids[0] == "dev"
    assert ids[1].startswith("my-cluster-")
    assert ids[7] == "kairos"
    assert len(set(ids)) == len(names)
    assert all(len(each) <= 32 and each.replace("-", "").isalnum() and each.isascii() for each in ids)


def test_no_minimum_of_nodes_is_the_default(token: str) -> None:
    settings = read(f"p2p: {{network_token: {token}, minimum_nodes: 0}}").p2p
    assert settings is not None
    assert settings.nodes_to_start == 2


def test_a_long_dash_before_a_flag_is_read_as_hyphens_and_named(token: str) -> None:
    config = read("k3s:\n  args:\n  - ––disable=traefik —debug\n  - —v 3\n  - --label=a–b\n  - 5 – 7")
    assert config.k3s.args == ("--disable=traefik --debug", "-v 3", "--label=a–b", "5 – 7")
    assert [warning.partition(":")[0] for warning in config.warnings[:2]] == ["a.yaml, line 3", "a.yaml, line 4"]


class Outer(Settings):
    """Settings of a plugin with a key that holds others."""

    STRAYS: ClassVar[dict[str, frozenset[str]]] = {"config": frozenset(("enablebgp", "eip"))}
    eip: str = setting(default="", description="An own key.")
    config: Annotated[dict[str, Any], "open"] = setting(default_factory=dict, description="Others.")


def test_a_plugins_inner_keys_are_taken_beside_the_key_that_holds_them() -> None:
    config = read("kubevip:\n  eip: 192.0.2.7\n  enableBGP: true", {"kubevip": Outer})
    assert config.settings["kubevip"] == Outer(eip="192.0.2.7", config={"enableBGP": True})
    assert config.warnings[0] == (
        "a.yaml, line 3: kubevip.enableBGP is taken for kubevip.config.enableBGP. Write it there."
    )


def test_no_break_spaces_and_invisible_characters_in_arguments_are_plain() -> None:
    config = read("k3s:\n  enabled: true\n  args:\n  - --disable\u00a0trae\u00adfik\u00a0\u2014debug\n  - --label=ü")
    assert config.k3s.args == ("--disable traefik --debug", "--label=ü")
    assert "a.yaml, line 4: k3s.args[0] has no-break spaces" in config.warnings[0]
