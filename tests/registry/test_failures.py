"""A bad plugin costs only its own feature, is named, and never changes a node's engine or network."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from packaging.requirements import Requirement

from kairos_app.api.app import route_table
from kairos_app.cli import kairos
from kairos_app.install.plugin_failures import accept_failures
from kairos_app.install.trial import Trial
from kairos_core import ConfigError, PluginError
from kairos_core.agent.assembly import Parts, make_parts, remove_jobs
from kairos_core.registry.configuration import parse_with_plugins
from kairos_core.registry.registry import load_plugins
from kairos_core.registry.requirements import is_too_old
from kairos_testing.agents import Network

NETWORK = Network.new(1)
BROKEN = "import missing_library\n"
JOB = """
from kairos_core import Job, Settings, hookimpl, setting

class UpsSettings(Settings):
    port: int = setting(3493)

class Ups(Job):
    def __init__(self, settings):
        self.port = settings.port

    async def run(self, host): ...

@hookimpl
def register_job(register):
    register("ups", Ups, settings=UpsSettings, section="p2p.ups")
"""
CRASHING = JOB.replace("settings.port", "1 / 0")
BACKEND = """
from kairos_core import hookimpl

@hookimpl
def register_{}(register):
    register("acme", int, {})
"""
OVERLAY = BACKEND.format("network", "feature='overlay'")


def assemble(kind: str = "node", more: str = "", **p2p: Any) -> Parts:
    plugins = load_plugins()
    documents = [("kairos.yaml", NETWORK.cloud_config(**p2p) + more)]
    config = parse_with_plugins(documents, plugins, allow_missing=kind == "operator")
    return make_parts(config, plugins.without_disabled(config), Path("/nonexistent"), kind)


@pytest.mark.parametrize("source", [BROKEN + JOB, JOB + "def (", BROKEN], ids=["import", "syntax", "no-hooks"])
def test_a_node_runs_without_a_job_that_cannot_be_loaded(install: Any, source: str) -> None:
    install("acme-ups", source)
    parts = assemble(ups={"port": 1}, plugins={"jobs": ["ups", "fleet"]})
    assert parts.chosen["job"] == ("fleet", "p2p.vpn.firewall")
    assert "p2p.ups was not checked, because the plugin acme_ups of acme-ups cannot be loaded" in str(parts.warnings)
    assert assemble(ups={"port": 1}, plugins={"disabled": ["acme-ups"]}).engine


@pytest.mark.parametrize(
    "source",
    [
        CRASHING,
        JOB.replace("setting(3493)", "setting(3493)\n    def __post_init__(self): 1 / 0"),
        JOB.replace("port: int", "port: 'Missing'"),
    ],
    ids=["constructor", "validator", "annotation"],
)
def test_a_node_runs_without_a_job_that_cannot_be_created(install: Any, source: str) -> None:
    install("acme-ups", source)
    parts = assemble(ups={"port": 1})
    assert "acme-ups 1.0" in parts.failures["job", "ups"]
    assert {"ups", "fleet"}.intersection(parts.chosen["job"]) == {"fleet"}


def test_a_job_that_cannot_be_created_does_not_stop_an_uninstallation(install: Any, tmp_path: Path, caplog) -> None:
    assert remove_jobs(None, load_plugins(found=install("acme-ups", CRASHING)), tmp_path) == []
    assert "the changes of the job 'ups' are not undone" in caplog.text


def test_a_node_does_not_run_without_an_essential_job(install: Any) -> None:
    install("acme-ups", CRASHING.replace("section=", "essential=True, section="))
    with pytest.raises(PluginError, match="the job 'ups' cannot be created"):
        assemble()


@pytest.mark.parametrize("kind", ["node", "operator"])
@pytest.mark.parametrize(
    "typo",
    [{"atuo": {"enable": True}}, {"colour": "red"}, {"vpn": {"creat": False}}, {"plugins": {"jobs": ["flet"]}}],
    ids=str,
)
def test_a_typo_is_an_error_beside_a_broken_plugin(install: Any, kind: str, typo: dict[str, Any]) -> None:
    install("acme-ups", BROKEN + JOB)
    with pytest.raises((ConfigError, PluginError), match=r"is an unknown key|no job is called"):
        assemble(kind, **typo)


def test_only_a_laptop_may_lack_a_configured_plugin() -> None:
    p2p = {"ddns": {"zone": "a"}, "plugins": {"jobs": ["ups", "fleet"], "discovery": ["cloud", "mdns"]}}
    chosen = assemble("operator", **p2p).chosen
    assert (chosen["job"], chosen["discovery"]) == (("fleet",), ("mdns",))
    with pytest.raises(ConfigError, match=r"p2p\.ddns is an unknown key"):
        assemble(**p2p)


@pytest.mark.parametrize(
    ("module", "more"),
    [
        ("kairos_engine_k3s", ""),
        ("kairos_net_vpn.plugin", ""),
        ("kairos_net_kubevip", "kubevip: {eip: 192.0.2.9}\n"),
        ("kairos_transport_tls", ""),
    ],
)
def test_nothing_replaces_a_broken_default(monkeypatch: pytest.MonkeyPatch, module: str, more: str) -> None:
    monkeypatch.setitem(sys.modules, module, None)
    with pytest.raises(PluginError, match=r"cannot be loaded: .* the agent does not start"):
        assemble(more=more, plugins={"disabled": ["kubeadm"]})


def test_a_broken_default_can_be_disabled(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "kairos_net_vpn.plugin", None)
    for name in ("vpn", "net_vpn"):
        assert assemble(plugins={"disabled": [name]}).chosen["network"] == ("wireguard",)


def test_broken_backends_that_a_node_would_not_use_cost_nothing(install: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("kairos_engine_k0s", "kairos_net_wireguard", "kairos_net_kubevip"):
        monkeypatch.setitem(sys.modules, module, None)
    install("acme-mesh", BROKEN + OVERLAY)
    chosen = assemble().chosen
    assert (chosen["engine"], chosen["network"]) == (("k3s",), ("vpn",))


@pytest.mark.parametrize(
    ("source", "omitted"),
    [
        (OVERLAY, ["vpn", "wireguard"]),
        ("", ["vpn", "wireguard"]),
        (BACKEND.format("network", ""), []),
        (BACKEND.format("engine", ""), ["k3s", "k0s"]),
        ("", ["k3s", "k0s", "kubeadm"]),
    ],
    ids=["overlay", "maybe-overlay", "network", "engine", "maybe-engine"],
)
def test_nothing_replaces_a_broken_third_party_backend(install: Any, source: str, omitted: list[str]) -> None:
    install("acme-backend", BROKEN + source)
    with pytest.raises(PluginError, match=r"missing_library.* add acme_backend to p2p\.plugins\.disabled"):
        assemble(plugins={"disabled": omitted})
    assert assemble(plugins={"disabled": [*omitted, "acme_backend"]}).transport


def test_two_overlays_with_one_name_do_not_move_a_node_to_the_lan(install: Any) -> None:
    install("acme-one", OVERLAY)
    install("acme-two", OVERLAY)
    with pytest.raises(PluginError, match="both offer the network 'acme'"):
        assemble(plugins={"disabled": ["vpn", "wireguard"]})


@pytest.mark.parametrize(("name", "section"), [("volumes", "ups"), ("ups", "volumes")])
def test_a_built_in_plugin_keeps_its_name_and_section_until_disabled(install: Any, name: str, section: str) -> None:
    install("acme-ups", JOB.replace('"ups"', repr(name)).replace("p2p.ups", f"p2p.{section}"))
    plugins = load_plugins()
    assert plugins.get("job", "volumes").distribution == "kairos-volumes"
    assert [each.distribution for each in plugins.records if each.state == "failed"] == ["acme-ups"]
    assert assemble(plugins={"disabled": ["volumes"]}, **{section: {"port": 7}}).jobs[name].port == 7


def test_bad_routes_leave_the_dashboard_in_place(install: Any) -> None:
    routes = BACKEND.format("routes", "")
    install("acme-bad", routes)
    taken = routes.replace('"acme", int', '"home", lambda: [Route("GET", "/", print, "")]')
    install("acme-home", f"from kairos_app.api.route import Route\n{taken}")
    failures: dict[tuple[str, str], str] = {}
    [home] = (each for each in route_table(load_plugins(), failures=failures) if each.path == "/")
    assert home.handler is not print
    assert list(failures) == [("routes", "acme")]


def test_an_unknown_optional_hook_is_ignored(install: Any) -> None:
    points = install("acme-ups", f"{JOB}\n@hookimpl(optionalhook=True)\ndef register_newer(register, more): ...")
    assert list(load_plugins(found=points).offers("job")) == ["ups"]


def test_a_plugin_for_a_newer_kairos_says_so(install: Any, tmp_path: Path) -> None:
    points = install("acme-ups", BROKEN)
    with next(tmp_path.glob("site/*/METADATA")).open("a") as metadata:
        metadata.write("Requires-Dist: Kairos_Core>=99\n")
    [record] = load_plugins(found=points).records
    assert "needs a newer Kairos (kairos-core>=99)" in record.reason


@pytest.mark.parametrize("version", ["0.5.0", "0.5.0rc1"])
def test_only_lower_bounds_count(version: str) -> None:
    newer = [">=0.6", ">0.5.0", "==0.6.*", "~=0.5.1", ">=0.10,<1"]
    others = ["", "<0.2", ">=0.5", "==0.5.*", "==0.1", "~=0.1.0", ">=0.1,<0.2"]
    assert [each for each in newer + others if is_too_old(version, Requirement(f"kairos-core{each}"))] == newer


def test_commands_name_a_broken_plugin(install: Any, tmp_path: Path) -> None:
    install("acme-ups", BROKEN + JOB)
    file = tmp_path / "kairos.yaml"
    file.write_text(NETWORK.cloud_config(ups={"password": "hunter2"}))
    for words in (["validate"], ["config"], ["plan"], ["plugins", "list", "--config"]):
        result = CliRunner().invoke(kairos, [*words, str(file)])
        assert result.exit_code == 0, result.output
        assert "missing_library" in result.output
        assert "hunter2" not in result.output


def test_only_a_new_failure_rejects_an_unconfirmed_change(tmp_path: Path) -> None:
    accept_failures(tmp_path, {"job fan": "old"})
    Trial(tmp_path).begin([], {})
    accept_failures(tmp_path, {"job fan": "old"})
    with pytest.raises(PluginError, match="new"):
        accept_failures(tmp_path, {"job fan": "old", "job ups": "new"})
