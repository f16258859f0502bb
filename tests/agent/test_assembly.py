import pickle

import pytest

from kairos_core.agent import assembly
from kairos_core.config import parse_config
from kairos_core.crypto.token import format_token
from kairos_core.errors import ConfigError, PluginError
from kairos_core.model import Role
from kairos_core.registry.registry import PluginRegistry, load_plugins
from kairos_testing.transports import token_for_test

TOKEN = format_token(token_for_test())


def parts(tmp_path, plugins: PluginRegistry, p2p: str = "", more: str = "", kind: str = "node") -> assembly.Parts:
    text = f"#cloud-config\np2p:\n  network_token: {TOKEN}\n{p2p}{more}"
    return assembly.make_parts(parse_config([("test", text)], plugins.sections()), plugins, tmp_path, kind)


def without(*distributions: str) -> PluginRegistry:
    return load_plugins([f"kairos-{name}" for name in distributions])


def test_a_full_installation_has_all_providers_and_no_warnings(tmp_path):
    made = parts(tmp_path, load_plugins())
    assert (made.store, made.engine) != (None, None)
    assert "mdns" in made.discoveries
    assert made.chosen["network"] == ("vpn",)
    assert made.warnings == []
    assert list(tmp_path.iterdir()) == [], "nothing is opened yet"


def test_the_section_that_all_engines_read_does_not_suggest_another_engine(tmp_path):
    assert parts(tmp_path, load_plugins(), more="memory_reserve: {enabled: true}\n").warnings == []


@pytest.mark.parametrize(
    ("missing", "more", "networks"),
    [
        ((), "", ("vpn",)),
        (("net-vpn",), "", ("wireguard",)),
        ((), "  plugins: {networks: [wireguard]}\n", ("wireguard",)),
        (("net-vpn",), "  vpn: {create: false}\n", ()),
    ],
)
def test_kernel_wireguard_is_used_only_if_selected_or_no_other_vpn_exists(tmp_path, missing, more, networks):
    made = parts(tmp_path, without(*missing), more=more)
    assert made.chosen["network"] == networks
    assert made.warnings == []


@pytest.mark.parametrize(
    ("missing", "more", "warning"),
    [
        (("net-vpn", "net-wireguard"), "", "no plugin offers it; nodes use their LAN addresses"),
        (("net-kubevip",), "kubevip:\n  eip: 192.0.2.99\n", "the elastic IP is not used"),
        (("discovery-mdns", "discovery-dht", "discovery-relay", "discovery-portmap"), "", "waits until others dial it"),
        (("store-sqlite", "store-files"), "", "lost at restart"),
        (("engine-k3s", "engine-k0s", "engine-kubeadm"), "", "only coordinates"),
    ],
)
def test_a_missing_plugin_turns_its_feature_off_with_a_warning(tmp_path, missing, more, warning):
    made = parts(tmp_path, without(*missing), more=more)
    assert [each for each in made.warnings if warning in each]
    assert len(made.warnings) == 1
    absent = {
        "net-vpn": made.networks,
        "net-kubevip": "kubevip" in made.chosen["network"],
        "discovery-mdns": made.discoveries,
        "store-sqlite": made.store,
        "engine-k3s": made.engine,
    }
    assert not absent[missing[0]]


@pytest.mark.parametrize(
    ("system", "name"),
    [
        ("edge-1.example.org", "edge-1"),
        ("my_laptop", "my_laptop"),
        ("b\udcffd", "b-d"),
        ("a\n\x1b[2Jb --token=x", "a-2Jb---token-x"),
        ("\x1b", "node"),
        ("", "node"),
    ],
)
def test_an_invalid_system_hostname_is_sanitized_with_a_warning(tmp_path, monkeypatch, system, name):
    monkeypatch.setattr(assembly.socket, "gethostname", lambda: system)
    config = parse_config([("test", f"p2p: {{network_token: {TOKEN}}}")])
    assert assembly.host_name(config) == name
    warnings = parts(tmp_path, load_plugins()).warnings
    assert any("hostnamectl set-hostname" in warning for warning in warnings) == (name != system.partition(".")[0])
    assert all(warning.isprintable() and warning.isascii() for warning in warnings)
    monkeypatch.setattr(assembly.Path, "read_text", lambda _: "")
    assert len(assembly.machine_id()) == 32


def test_a_missing_transport_is_an_error(tmp_path):
    with pytest.raises(PluginError, match=r"no transport plugin is installed.*install --official transport_tls"):
        parts(tmp_path, without("transport-tls"))


def test_a_missing_plugin_causes_no_warning_if_its_feature_is_not_needed(tmp_path):
    off = "  vpn:\n    create: false\n"
    assert parts(tmp_path, without("net-vpn"), off).warnings == []
    seeds = "  peers: ['192.0.2.1:7373']\n"
    assert parts(tmp_path, without("discovery-mdns", "discovery-dht"), seeds).warnings == []


@pytest.mark.parametrize(
    ("lines", "is_asked"),
    [
        ("", True),
        ("  disable_dht: true\n", False),
        ("  disable_dht: true\n  peers: ['192.0.2.1:7373']\n", True),
        ("  disable_dht: true\n  relays: ['192.0.2.1:7374']\n", True),
        ("  disable_dht: true\n  plugins: {discovery: [mdns, portmap]}\n", True),
    ],
)
def test_the_router_is_asked_for_ports_only_if_other_sites_can_be_found(tmp_path, lines, is_asked):
    assert ("portmap" in parts(tmp_path, load_plugins(), lines).discoveries) is is_asked


def test_the_router_is_not_asked_for_ports_without_the_dht_plugin(tmp_path):
    assert "portmap" not in parts(tmp_path, without("discovery-dht")).discoveries


def test_a_missing_mdns_plugin_gives_a_warning_only_without_dht_and_relays(tmp_path):
    dht = "  bootstrap: ['192.0.2.1:7373']\n"
    assert set(parts(tmp_path, load_plugins(), dht).discoveries) == {"mdns", "dht", "portmap", "relay"}
    assert "dht" not in parts(tmp_path, load_plugins(), dht + "  disable_dht: true\n").discoveries
    assert parts(tmp_path, without("discovery-mdns")).warnings == [], "the public DHT may find somebody"
    closed = "  disable_dht: true\n"
    assert parts(tmp_path, without("discovery-mdns"), closed + "  relays: ['192.0.2.1:443']\n").warnings == []
    [warning] = parts(tmp_path, without("discovery-mdns"), closed).warnings
    assert "waits until others dial it" in warning


def test_kairos_bridge_neither_runs_kubernetes_nor_announces_an_elastic_ip(tmp_path):
    made = parts(tmp_path, load_plugins(), more="kubevip:\n  eip: 192.0.2.99\n", kind="operator")
    assert made.engine is None
    assert made.chosen["network"] == ("vpn",)
    assert made.warnings == []


def test_a_vpn_is_created_even_if_kubernetes_does_not_use_it(tmp_path):
    [(_, is_used)] = parts(tmp_path, load_plugins(), "  vpn:\n    use: false\n").networks
    assert is_used is False


def test_an_unknown_engine_name_is_refused(tmp_path):
    with pytest.raises(PluginError, match="no engine is called 'k8s'; installed: k0s, k3s"):
        parts(tmp_path, load_plugins(), "  plugins:\n    engine: k8s\n")


def test_k3s_is_the_default_when_two_engines_are_installed(tmp_path):
    assert parts(tmp_path, load_plugins(), "").chosen["engine"] == ("k3s",)
    assert parts(tmp_path, load_plugins(), "  plugins:\n    engine: k0s\n").chosen["engine"] == ("k0s",)


def test_enabling_the_config_section_of_an_unused_engine_gives_a_warning(tmp_path):
    [warning] = parts(tmp_path, load_plugins(), more="k0s:\n  enabled: true\n").warnings
    named = "  plugins:\n    engine: k0s\n"
    assert "the k0s block has no effect, because the engine is k3s" in warning
    assert parts(tmp_path, load_plugins(), named, "k0s:\n  enabled: true\n").warnings == []


@pytest.mark.parametrize(("engine", "master", "worker"), [("k3s", "k3s", "k3s-agent"), ("k0s", "k0s", "k0s-worker")])
@pytest.mark.parametrize("how", ["blocks", "both", "role", "automatic", "disabled"])
def test_without_automatic_roles_the_enabled_k3s_or_k0s_section_sets_the_role(engine, master, worker, how):
    plugins = load_plugins()

    def role_of(blocks: str, p2p: str = "", *, auto: bool = False) -> Role | None:
        head = f"p2p:\n  network_token: {TOKEN}\n  plugins: {{engine: {engine}}}\n{p2p}"
        text = head + ("" if auto else "  auto: {enable: false}\n") + blocks
        config = parse_config([("test", text)], plugins.sections())
        return assembly.forced_role(config, assembly.engine_offer(config, plugins))

    serves, works = f"{master}: {{enabled: true}}\n", f"{worker}: {{enabled: true}}\n"
    if how == "blocks":
        assert (role_of(serves), role_of(works), role_of("")) == (Role.MASTER, Role.WORKER, None)
    if how == "both":
        assert role_of(works + serves) is Role.MASTER, "the order in the file does not matter"
    if how == "role":
        assert role_of(serves, "  role: worker\n") is Role.WORKER
    if how == "automatic":
        assert role_of(serves, auto=True) is None
    if how == "disabled":
        assert role_of(serves.replace("true", "false") + works) is Role.WORKER


def test_the_config_section_of_an_unused_engine_sets_no_node_role():
    plugins = load_plugins()
    text = (
        f"p2p: {{network_token: {TOKEN}, plugins: {{engine: k0s}}, auto: {{enable: false}}}}\nk3s: {{enabled: true}}\n"
    )
    config = parse_config([("test", text)], plugins.sections())
    assert assembly.forced_role(config, assembly.engine_offer(config, plugins)) is None


def test_the_forced_role_survives_pickling_the_configuration():
    plugins = load_plugins()
    text = f"p2p: {{network_token: {TOKEN}, auto: {{enable: false}}}}\nk3s-agent: {{enabled: true}}\n"
    config = pickle.loads(pickle.dumps(parse_config([("test", text)], plugins.sections())))
    assert assembly.forced_role(config, assembly.engine_offer(config, plugins)) is Role.WORKER


def test_a_config_without_a_p2p_block_gets_advice_on_creating_one(tmp_path):
    with pytest.raises(ConfigError, match="kairos create-config"):
        assembly.make_parts(parse_config([("test", "#cloud-config\n")], {}), load_plugins(), tmp_path, "node")
