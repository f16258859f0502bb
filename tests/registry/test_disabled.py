"""`p2p.plugins.disabled` takes each name that `kairos plugins list` prints, and all commands agree with the agent."""

import json
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from kairos_app.api.app import route_table
from kairos_app.cli import kairos
from kairos_app.cli.bridges.rootless import unprivileged
from kairos_app.doctor.host_checks import examine_host
from kairos_app.doctor.plugin_settings import check_plugin_settings
from kairos_core import PluginError, Severity
from kairos_core.agent.agent import Node
from kairos_core.config import Config, parse_config
from kairos_core.registry.configuration import parse_with_plugins
from kairos_core.registry.providers import FOR_COMMANDS
from kairos_core.registry.registry import PluginRegistry, load_plugins
from kairos_testing.agents import Network

INSTALLED = load_plugins()
OF_AGENT = [each for each in INSTALLED.records if each.kind not in FOR_COMMANDS and each.plugin != "firewall"]
NETWORK = Network.new(2)

OTHER_NAMES = """
    from kairos_core import Job, hookimpl

    class Idle(Job):
        async def run(self, host): ...

    @hookimpl
    def register_job(register):
        register("names", Idle)
"""

OTHER_ENGINE = """
    from kairos_core import ServiceSettings, hookimpl

    @hookimpl
    def register_engine(register):
        register("acme", lambda settings: None, settings={"acme": ServiceSettings})
"""


def text_without(*names: str) -> str:
    return NETWORK.cloud_config(disable_dht=False, dns=True, plugins={"disabled": list(names)})


def without(*names: str, installed: PluginRegistry = INSTALLED) -> tuple[Config, PluginRegistry]:
    config = parse_config([("kairos.yaml", text_without(*names))], installed.sections())
    return config, installed.without_disabled(config)


def test_each_listed_name_turns_its_provider_off() -> None:
    for name in {name for each in OF_AGENT for name in (each.name, each.plugin, each.distribution)}:
        _, plugins = without(name)
        named = [each for each in OF_AGENT if name in (each.name, each.plugin, each.distribution)]
        assert [each for each in named if each.name in plugins.offers(each.kind)] == [], name
        assert plugins.warnings == plugins.mistakes == ()


def test_a_provider_name_means_all_kinds_but_not_the_rest_of_the_plugin() -> None:
    _, plugins = without("fleet-restore")
    assert {(each.kind, each.name) for each in plugins.turned_off} == {
        ("job", "fleet-restore"),
        ("routes", "fleet-restore"),
    }


@pytest.mark.parametrize("plugin", sorted({each.plugin for each in OF_AGENT} - {"transport_tls", "engine_k3s"}))
def test_an_agent_is_assembled_without_each_plugin(plugin: str, tmp_path: Path) -> None:
    config, plugins = without(plugin)
    node = Node(config, plugins, tmp_path, "node")
    assert route_table(plugins, config.settings)
    gone = [each for each in OF_AGENT if each.plugin == plugin]
    assert [each for each in gone if each.name in node.parts.chosen[each.kind]] == []


@pytest.mark.parametrize(("name", "reason"), [("tls", "turns off every transport"), ("k3s", "which engine to use")])
def test_the_check_and_the_doctor_give_the_reason_of_the_agent(name: str, reason: str, tmp_path: Path) -> None:
    with pytest.raises(PluginError, match=reason) as refusal:
        Node(*without(name), tmp_path, "node")
    documents = [("kairos.yaml", text_without(name))]
    problems = check_plugin_settings(documents)
    [problem] = [*problems.errors, *problems.missing]
    assert problem.endswith(str(refusal.value))
    [finding] = examine_host(documents, has_agent=False)
    assert (finding.verdict, finding.message) == (Severity.WRONG, problem)


def test_the_agent_says_which_features_it_loses(tmp_path: Path) -> None:
    config, plugins = without("vpn", "wireguard", "names", "sqlite", "files", "k3s", "k0s", "kubeadm")
    warnings = Node(config, plugins, tmp_path, "node").parts.warnings
    assert len([each for each in warnings if "p2p.plugins.disabled turns off" in each]) == 4


@pytest.mark.parametrize(
    ("name", "why"),
    [
        ("backup", "Commands do not read this setting"),
        ("access", "Commands do not read this setting"),
        ("firewall", "is essential"),
        ("p2p.vpn.firewall", "is essential"),
        ("mdsn", "did you mean mdns?"),
        ("dth", "did you mean dht?"),
        ("port-map", "did you mean portmap?"),
    ],
)
def test_a_name_that_turns_nothing_off_is_a_mistake(name: str, why: str) -> None:
    config = parse_with_plugins([("kairos.yaml", text_without(name))], INSTALLED)
    [mistake] = config.mistakes
    assert why in mistake
    plugins = INSTALLED.without_disabled(config)
    assert plugins.warnings == ()
    assert "p2p.vpn.firewall" in plugins.offers("job")


@pytest.mark.parametrize("name", ["engine_k0s", "kairos-engine-k0s", "k0s", "kairos-job-space"])
def test_a_plugin_that_only_other_machines_have_may_be_disabled(name: str) -> None:
    _, plugins = without(name, installed=PluginRegistry([each for each in OF_AGENT if each.plugin != "engine_k0s"], ()))
    [warning] = plugins.warnings
    assert "is not installed" in warning
    assert plugins.mistakes == ()


def test_an_enabled_engine_of_a_third_party_that_is_not_chosen_is_a_mistake(install: Any) -> None:
    install("acme-kube", OTHER_ENGINE)

    def mistakes(**plugins: str) -> tuple[str, ...]:
        text = NETWORK.cloud_config(plugins=plugins) + "\nacme: {enabled: true}\n"
        return parse_with_plugins([("kairos.yaml", text)], load_plugins()).mistakes

    assert mistakes() == ("acme.enabled is true, but the engine is k3s. Set p2p.plugins.engine: acme",)
    assert mistakes(engine="acme") == ()
    standalone = parse_with_plugins([("kairos.yaml", "k3s: {enabled: true}\nacme: {enabled: true}")], load_plugins())
    assert standalone.mistakes[0].startswith("acme and k3s are enabled")


def test_a_provider_may_be_named_together_with_its_plugin() -> None:
    assert without("zones", "kairos-apps")[1].warnings == ()


def test_a_plugin_can_replace_a_disabled_one_with_a_provider_of_that_name(install: Any) -> None:
    install("acme-names", OTHER_NAMES)
    _, plugins = without("names", installed=load_plugins())
    assert plugins.get("job", "names").distribution == "acme-names"


def test_a_bridge_without_root_leaves_out_the_disabled_jobs(tmp_path: Path) -> None:
    config, plugins = without("fleet-restore")
    config = unprivileged(config, plugins.offers("job").values())
    assert plugins.without_disabled(config) is plugins
    jobs = Node(config, plugins, tmp_path, "operator").parts.jobs
    assert "fleet" in jobs
    assert "fleet-restore" not in jobs


def test_the_list_and_the_plan_agree_with_the_agent(tmp_path: Path) -> None:
    names = ("dht", "vpn", "wireguard")
    file = tmp_path / "kairos.yaml"
    file.write_text(text_without(*names))
    chosen = Node(*without(*names), tmp_path / "state", "node").parts.chosen
    rows = json.loads(CliRunner().invoke(kairos, ["plugins", "list", "--json", "--config", str(file)]).stdout)
    listed = {(row["kind"], row["name"]) for row in rows if row["chosen"] and row["kind"] not in FOR_COMMANDS}
    assert listed == {(kind, name) for kind in chosen for name in chosen[kind]}
    assert {row["state"] for row in rows if row["name"] in names and row["kind"] not in FOR_COMMANDS} == {"disabled"}
    plan = CliRunner().invoke(kairos, ["plan", str(file)])
    assert plan.exit_code == 0
    assert "kairos0" not in plan.stdout
