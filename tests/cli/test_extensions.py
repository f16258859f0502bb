"""A command finds the plugins that extend it, and imports no others."""

import json
import sys
from importlib.metadata import entry_points
from types import SimpleNamespace

import pytest
from kairos_failover import extension as failover
from kairos_failover.risks import document_of

from kairos_app.cli.diagnosis.doctor import _cluster_findings
from kairos_app.cli.plugins.plugin_commands import find_extensions, forget_commands
from kairos_core import Finding, Severity
from kairos_core.interfaces.extension import Extension
from kairos_core.registry.registry import load_plugins

METHODS = [name for name in vars(Extension) if not name.startswith("_")]
RISK = Finding(
    "loss", Severity.NOTE, "if a is lost", "kairos restore", code="x", subject="a", commands=("kairos restore",)
)

PLUGIN = """
from kairos_core import ControlError, hookimpl
from kairos_core.interfaces.extension import Extension

class Acme(Extension):
    def check_cluster(self, api, machine):
        raise ControlError("the sky is cloudy")

    def check_machines(self, api, node, bundle):
        return {}

@hookimpl
def register_extension(register):
    register("acme", Acme)
"""


@pytest.fixture(autouse=True)
def new_entry_points():
    forget_commands()
    yield
    forget_commands()


@pytest.fixture
def agent_with_a_risk(monkeypatch):
    client = SimpleNamespace(text=lambda *_, query: json.dumps([document_of(RISK)]))
    monkeypatch.setattr(failover, "ApiClient", lambda _: client)


def test_our_plugins_declare_exactly_the_methods_that_they_implement():
    implemented = set()
    for point in entry_points(group="kairos.plugins"):
        for offer in load_plugins(found=[point]).offers("extension").values():
            implemented |= {(name, point.value) for name in METHODS if name in vars(type(offer.create()))}
    assert implemented == {(point.name, point.value) for point in entry_points(group="kairos.extensions")}
    assert sorted(name for name, _ in implemented) == sorted(METHODS)


def test_a_plugin_that_declares_another_method_is_not_imported(install):
    install("acme-checks", PLUGIN, extends="check_machines")
    assert len(find_extensions(Extension.check_cluster)) == 1
    assert "acme_checks" not in sys.modules


def test_another_plugin_does_not_replace_our_own(install):
    install("acme-checks", PLUGIN, extends="check_machines")
    assert [type(each).__name__ for each in find_extensions(Extension.check_machines)] == ["FleetExtension", "Acme"]


def test_a_method_that_is_only_declared_is_not_called(install):
    install("acme-checks", PLUGIN, extends="log_in")
    assert [type(each).__name__ for each in find_extensions(Extension.log_in)] == ["DeployExtension"]


def test_the_doctor_shows_the_risks_of_a_loss_although_another_plugin_fails(install, agent_with_a_risk):
    install("acme-checks", PLUGIN, extends="check_cluster")
    risk, failure = _cluster_findings(None)
    assert risk.items() >= document_of(RISK).items()
    assert (failure["code"], failure["message"]) == ("not-checked", "not checked: the sky is cloudy")
