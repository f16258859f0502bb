"""The provider's responses to events. tests/release/test_provider.py covers a successful bootstrap."""

import json
import random

import pytest
from kairos_os_provider import image, paths
from kairos_os_provider.events import respond

from kairos_core.crypto.token import parse_token
from kairos_testing.agents import Network


@pytest.fixture(autouse=True)
def machine(tmp_path, monkeypatch):
    monkeypatch.setattr(paths, "STATE", tmp_path / "kairos/provider")
    monkeypatch.setattr(image, "UPSTREAM_FILES", (tmp_path / "deployed",))
    monkeypatch.setenv("PATH", str(tmp_path))


def send(event, payload=None):
    return respond(event, json.dumps({"name": event, "data": json.dumps(payload), "file": ""}).encode())


@pytest.mark.parametrize("event", ["agent.boot", "agent.reset.before", "agent.install.challenge", "from.the.future"])
def test_an_event_that_needs_no_action_gets_an_empty_response(event):
    assert send(event, {"config": Network.new(1).cloud_config()}) == {}


@pytest.mark.parametrize("config", ["", "#cloud-config\n\n{}\n", "users: []\np2p:\n", "k3s: {enabled: false}"])
def test_bootstrap_does_nothing_if_neither_p2p_nor_kubernetes_is_configured(config):
    assert send("agent.bootstrap", {"config": config}) == {"state": "no p2p network or Kubernetes is configured"}
    assert not paths.STATE.exists()


def test_bootstrap_refuses_a_machine_set_up_by_the_upstream_kairos_provider(tmp_path):
    (tmp_path / "deployed").touch()
    error = send("agent.bootstrap", {"config": Network.new(1).cloud_config()})["error"]
    assert "provider-kairos has already set up this machine" in error
    assert not paths.STATE.exists()


def test_bootstrap_reports_an_invalid_config_without_saving_it_or_showing_the_token():
    network = Network.new(1)
    error = send("agent.bootstrap", {"config": network.cloud_config(disable_dth=True)})["error"]
    assert error.startswith("the merged cloud-config, line ")
    assert "did you mean disable_dht?" in error
    assert network.token[:40] not in error
    assert list(paths.STATE.iterdir()) == []


def test_a_yaml_error_does_not_quote_the_config():
    error = send("agent.bootstrap", {"config": "p2p: {network_token: hush-hush"})["error"]
    assert "not a YAML mapping" in error
    assert "hush" not in error


def test_a_damaged_request_gets_an_error_response():
    draw = random.Random(0)
    valid = json.dumps({"data": json.dumps({"config": "users: []"}), "file": ""}).encode()
    requests = [b"", b"[]", b"7", b"[" * 100_000, b'{"data": 1}', b'{"data": "[1]"}', b'{"file": "/nowhere"}']
    requests += [valid[: draw.randrange(len(valid))] for _ in range(50)] + [draw.randbytes(20) for _ in range(50)]
    for request in requests:
        assert list(respond("agent.bootstrap", request)) == ["error"], request


def test_the_interactive_installer_is_offered_a_new_valid_token():
    [prompt] = json.loads(send("agent.interactive-install")["data"])
    assert prompt["YAMLSection"] == "p2p.network_token"
    assert parse_token(prompt["IfEmpty"]).kairos is not None


def test_the_pairing_install_event_returns_an_error_that_suggests_auto_install():
    assert "install.auto: true" in send("agent.install", {"token": "", "config": ""})["error"]


def test_the_provider_info_event_reports_the_installed_k3s_version(tmp_path):
    assert send("init.provider.info") == {"state": "non-applicable"}
    (tmp_path / "k3s").write_text("#!/bin/sh\necho 'k3s version v1.36.3+k3s1 (5a67e8dc)'; echo go version go1.26.4")
    (tmp_path / "k3s").chmod(0o755)
    response = send("init.provider.info")
    assert response["state"] == "success"
    assert json.loads(response["data"]) == {"provider": "k3s", "version": "v1.36.3+k3s1"}
