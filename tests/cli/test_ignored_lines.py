"""An upgrade stops before a key with dots, which the running agent has ignored, begins to count."""

import pytest

from kairos_app.api.client import ApiClient
from kairos_app.cli.upgrade_checks.ignored_lines import ignored_lines_refusal
from kairos_core.errors import ControlError

API = "127.0.0.1:8080"


def warning_of_0_8_0(name):
    message = f"kairos.yaml, line 1: {name} has no effect here. Write each part of the name as a key of its own: …"
    return {"code": "configuration-warning", "message": message}


@pytest.fixture
def findings(monkeypatch):
    """The findings in the status of the running agent."""
    reported = []
    monkeypatch.setattr(ApiClient, "status", lambda _client: {"findings": reported})
    return reported


def refusal(text):
    return ignored_lines_refusal([("kairos.yaml", text)], API)


@pytest.mark.parametrize(
    ("line", "name"),
    [
        ("p2p.disable_dht: true", "p2p.disable_dht"),
        ("p2p.vpn: {mtu: 1300}", "p2p.vpn"),
        ("k3s.registries.mirrors.docker.io: {}", "k3s.registries.mirrors"),
    ],
)
def test_a_key_that_the_agent_has_ignored_stops_the_upgrade(findings, line, name):
    findings.append(warning_of_0_8_0(name))
    assert f"have had no effect so far: {name}. Remove their lines" in refusal(line)


def test_the_keys_of_all_files_are_named(findings):
    findings += [warning_of_0_8_0("p2p.dns"), warning_of_0_8_0("p2p.site")]
    text = ignored_lines_refusal([("a.yaml", "p2p.dns: false"), ("b.yaml", "p2p.site: home")], API)
    assert "p2p.dns" in text
    assert "p2p.site" in text


def test_a_key_that_the_agent_already_obeys_does_not_stop_it(findings):
    assert refusal("p2p.disable_dht: true") == ""


@pytest.mark.parametrize("text", ["p2p: {dns: false}", "p2p.site: home", "p2p.dns_other: false"])
def test_a_key_that_the_new_files_no_longer_have_does_not_stop_it(findings, text):
    findings.append(warning_of_0_8_0("p2p.dns"))
    assert refusal(text) == ""


def test_only_warnings_about_the_configuration_count(findings):
    findings.append(warning_of_0_8_0("p2p.dns") | {"code": "job-failed"})
    assert refusal("p2p.dns: false") == ""


def test_a_machine_without_a_running_agent_is_upgraded(monkeypatch):
    def fail(_client):
        raise ControlError("no agent answers")

    monkeypatch.setattr(ApiClient, "status", fail)
    assert refusal("p2p.disable_dht: true") == ""
