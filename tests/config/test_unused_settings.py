"""A setting either has its effect or gives a warning: EdgeVPN's variables, and blocks of engines that do not run."""

import pytest

from kairos_core.config import parse_config
from kairos_core.registry.registry import load_plugins


def read(token, p2p="", more=""):
    text = f"p2p: {{network_token: {token}, {p2p}}}\n{more}"
    return parse_config([("a.yaml", text)], load_plugins().sections())


@pytest.mark.parametrize("value", ['"false"', "false", "False", "0", '"f"'])
@pytest.mark.parametrize("other", ["", "disable_dht: false", "disable_dht: true"])
def test_a_false_edgevpn_dht_variable_disables_the_dht_for_the_core_and_the_plugin(token, value, other):
    config = read(token, f"vpn: {{env: {{EDGEVPNDHT: {value}}}}}, {other}")
    assert config.p2p.disable_dht
    assert config.settings["p2p"].disable_dht
    assert config.warnings == ()


def test_the_edgevpn_dht_variable_also_works_in_the_deprecated_vpn_block(token):
    text = f"kairos: {{network_token: {token}}}\nvpn: {{EDGEVPNDHT: 'false'}}"
    assert parse_config([("a.yaml", text)]).p2p.disable_dht


@pytest.mark.parametrize(
    ("variable", "other", "ending"),
    [
        ("DCHP: 'false'", "", "DCHP has no effect; did you mean DHCP?"),
        ("dhcp: 'false'", "", "dhcp has no effect; did you mean DHCP?"),
        ("EDGEVPN_DHT: 'false'", "", "EDGEVPN_DHT has no effect; did you mean EDGEVPNDHT?"),
        ("EDGEVPNDHTINTERVAL: 5", "", "EDGEVPNDHTINTERVAL has no effect. Remove it."),
        ("EDGEVPNMTU: 1300", "", "EDGEVPNMTU has no effect. Use p2p.vpn.mtu instead."),
        ("EDGEVPNTOKEN: hush-hush", "", "EDGEVPNTOKEN has no effect. Use p2p.network_token instead."),
        ("EDGEVPNDHT: flase", "", "To turn the DHT off, set p2p.disable_dht: true."),
        ("EDGEVPNDHT: 'true'", "disable_dht: true", "because p2p.disable_dht is true. Remove one of them."),
    ],
)
def test_an_environment_variable_without_effect_gives_one_warning_with_advice(token, variable, other, ending):
    config = read(token, f"vpn: {{env: {{ADDRESS: 10.1.0.5/24, {variable}}}}}, {other}")
    [warning] = config.warnings
    assert warning.startswith("a.yaml, line 1: p2p.vpn.env.")
    assert warning.endswith(ending)
    assert config.p2p.disable_dht == bool(other)


@pytest.mark.parametrize(
    ("p2p", "more", "start"),
    [
        ("", "k3s: {enabled: true}\nk0s: {enabled: true}", "line 3: the k0s block has no effect"),
        ("", "k0s-worker: {args: [--debug]}", "line 2: the k0s-worker block has no effect"),
        ("plugins: {engine: k0s}", "k3s: {enabled: true}", "line 2: the k3s block has no effect"),
    ],
)
def test_the_config_section_of_an_unused_engine_gives_a_warning(token, p2p, more, start):
    [warning] = read(token, p2p, more).warnings
    assert warning.startswith(f"a.yaml, {start}")


def test_a_disabled_config_section_of_another_engine_gives_no_warning(token):
    assert read(token, "plugins: {engine: k0s}", "k3s: {enabled: false}\nk0s: {enabled: true}").warnings == ()


def test_enabling_both_k3s_and_k0s_without_p2p_settings_gives_a_warning():
    config = parse_config([("a.yaml", "k3s: {enabled: true}\nk0s: {enabled: true}")], load_plugins().sections())
    assert config.warnings == ("k3s and k0s are both enabled, but a machine runs only one of them. Disable one.",)


@pytest.mark.parametrize("variable", ["DCHP: 'false'", "EDGEVPN_DHT: 'false'", "EDGEVPNDHT: flase"])
def test_a_misspelt_variable_or_value_is_a_mistake(token, variable):
    assert len(read(token, f"vpn: {{env: {{{variable}}}}}").mistakes) == 1


@pytest.mark.parametrize("name", ["EDGEVPNMAXCONNS", "EDGEVPNMDNS", "EDGEVPNDHTINTERVAL", "DHCPLEASEDIR", "DNSADDRESS"])
def test_a_variable_of_edgevpn_without_an_effect_is_no_mistake(token, name):
    assert read(token, f"vpn: {{env: {{{name}: '1'}}}}").mistakes == ()


@pytest.mark.parametrize(
    ("p2p", "is_mistake"),
    [
        ("{network_tokn: hush-hush}", True),
        ("{network_token: }", True),
        ("{apps: {private: true}}", True),
        ("{network_token: '', disable_dht: true}", False),
        ("{}", False),
    ],
)
def test_a_forgotten_token_does_not_silently_give_a_standalone_server(p2p, is_mistake):
    config = parse_config([("a.yaml", f"p2p: {p2p}\nk3s: {{enabled: true}}")], load_plugins().sections())
    [warning] = config.warnings
    assert "p2p has no network_token" in warning
    assert "hush" not in warning
    assert bool(config.mistakes) is is_mistake
