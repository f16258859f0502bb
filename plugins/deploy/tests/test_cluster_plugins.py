"""New machines and new files follow the choice of plugins."""

from pathlib import Path

import pytest
import yaml
from kairos_deploy import cluster_plugins, new_config

from kairos_app.install.bundled_plugins import agreed_plugins
from kairos_core.registry.registry import load_plugins


def test_a_new_machine_omits_what_all_masters_omit():
    first = {"plugins": ["a", "b"], "omitted_plugins": ["c", "d"]}
    second = {"plugins": ["a", "c"], "omitted_plugins": ["d"]}
    masters = [first, second, {"agent": "0.5.0"}]
    assert (agreed_plugins(masters, "plugins"), agreed_plugins(masters, "omitted_plugins")) == ({"a"}, {"d"})


async def test_deploy_warns_if_no_master_reports_its_plugins(monkeypatch, capsys):
    class SilentBridge:
        async def get(self, name):
            return {}

    monkeypatch.setattr(cluster_plugins, "SYNC_TIME", 0.01)
    assert await cluster_plugins.read_master_inventories(SilentBridge()) == []
    assert "no master reports its plugins" in capsys.readouterr().err


@pytest.mark.parametrize("value", [None, 7, "text", {"a": 1}, [[], 7, "", "a\nb", "../a", "\x1b[0m", "a" * 200]])
def test_an_invalid_inventory_names_no_plugin(value):
    for key in ("plugins", "omitted_plugins"):
        assert not agreed_plugins([value, {"plugins": value, "omitted_plugins": value}], key)


@pytest.mark.parametrize(
    ("missing", "has_release", "expected"),
    [
        (["discovery_dht", "net_vpn", "net_wireguard"], False, (True, False)),
        (["discovery_dht", "net_vpn", "net_wireguard"], True, (False, True)),
        (["net_vpn"], False, (False, True)),
    ],
)
def test_a_new_file_turns_off_the_features_that_no_plugin_offers(monkeypatch, tmp_path, missing, has_release, expected):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr(new_config, "load_plugins", lambda without: load_plugins([*missing, *without]))
    config = new_config.new_config(Path("new"), new_config.Choices(nodes=3), has_release=has_release)
    p2p = yaml.safe_load(config.text)["p2p"]
    assert (p2p["disable_dht"], p2p["vpn"].get("create", True)) == expected
    assert not config.summary.warnings


@pytest.mark.parametrize("has_release", [False, True])
def test_a_new_file_turns_off_the_feature_of_a_dropped_plugin(monkeypatch, tmp_path, has_release):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    config = new_config.new_config(Path("new"), new_config.Choices(nodes=3, without=("dht",)), has_release=has_release)
    assert yaml.safe_load(config.text)["p2p"]["disable_dht"]
