"""The agent's HTTP proxy reaches Kubernetes under every supervisor, and the cluster's own traffic avoids it."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from kairos_core import Attachment, SecretStr
from kairos_sdk.service.definition import Home, Service
from kairos_sdk.service.detection import detect_supervisor
from kairos_sdk.service.environment import node_networks, parse_environment, proxy_variables
from kairos_sdk.service.supervisor import run_program

HOME = Home("/var/lib/kairos/engine_example", "/etc/example")
SERVICE = Service("example", ("run",), {"TOKEN": SecretStr("t")}, no_proxy=("198.18.0.0/24",))
PROXY = "http://joe:hush-hush@proxy.invalid:3128"


@pytest.fixture
def agent_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("HTTP_PROXY", "http_proxy", "HTTPS_PROXY", "no_proxy"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("https_proxy", PROXY)
    monkeypatch.setenv("NO_PROXY", ".corp.invalid")


@pytest.mark.usefixtures("agent_proxy")
@pytest.mark.parametrize("init", ["run/systemd/system", "run/openrc", "run"])
def test_every_supervisor_writes_the_proxy_into_the_private_environment_file(tmp_path: Path, init: str) -> None:
    (tmp_path / init).mkdir(parents=True)
    supervisor = detect_supervisor(HOME, tmp_path)
    file, *copies = (file for file in supervisor.files(SERVICE, "/bin/example") if "hush-hush" in file.content)
    assert all(copy.is_copy and (copy.mode, copy.content) == (file.mode, file.content) for copy in copies)
    found = parse_environment(file.content)
    assert file.mode == 0o600
    assert (found["TOKEN"], found["HTTPS_PROXY"], found["https_proxy"]) == ("t", PROXY, PROXY)
    assert {".corp.invalid", ".svc", "10.0.0.0/8", "198.18.0.0/24"} <= set(found["NO_PROXY"].split(","))
    assert not any("proxy.invalid" in file.content for file in supervisor.files(replace(SERVICE, no_proxy=None), "x"))


def test_the_environment_gets_proxy_variables_only_if_a_proxy_is_configured() -> None:
    assert proxy_variables({"NO_PROXY": "a"}, {"no_proxy": "b"}, ["198.18.0.0/24"]) == {}


def test_configured_proxy_variables_override_inherited_ones_in_upper_or_lower_case() -> None:
    inherited = {"HTTPS_PROXY": PROXY, "NO_PROXY": "agent.invalid"}
    found = proxy_variables({"https_proxy": "http://own", "no_proxy": "own.invalid, localhost"}, inherited, ())
    assert found["HTTPS_PROXY"] == "http://own"
    assert found["NO_PROXY"] == found["no_proxy"]
    assert found["NO_PROXY"].startswith("own.invalid,localhost,.svc,")
    assert proxy_variables({"HTTPS_PROXY": ""}, inherited, ()) == {}


def test_the_proxy_exception_list_names_the_networks_of_the_cluster() -> None:
    inherited = {"HTTP_PROXY": PROXY}
    plain = proxy_variables({}, inherited, ())
    found = proxy_variables({}, inherited, ("10.1.0.0/24", "2001:db8::/64", ".own"))
    assert found["NO_PROXY"] == f"{plain['NO_PROXY']},10.1.0.0/24,2001:db8::/64,.own"


def test_the_proxy_exceptions_include_the_node_subnet_and_the_elastic_ip() -> None:
    assert node_networks(Attachment("lo", "127.0.0.1", "198.18.0.9")) == ("127.0.0.0/8", "198.18.0.9")
    assert node_networks(Attachment(node_ip="198.18.0.1")) == ("198.18.0.1",)
    assert node_networks(Attachment()) == ()


@pytest.mark.usefixtures("agent_proxy")
async def test_commands_run_by_an_engine_bypass_the_proxy_for_private_addresses() -> None:
    _, output = await run_program("printenv", "NO_PROXY")
    assert {".corp.invalid", "10.0.0.0/8"} <= set(output.split(","))


@pytest.mark.parametrize("init", ["run/systemd/system", "run/openrc", "run/none"])
def test_a_service_gets_the_proxys_ca_unless_it_has_its_own(tmp_path: Path, init: str, monkeypatch) -> None:
    monkeypatch.setenv("KAIROS_PROXY_CA", "the certificate")
    (tmp_path / init).mkdir(parents=True)
    supervisor = detect_supervisor(HOME, tmp_path)
    files = {file.path: file.content for file in supervisor.files(SERVICE, "x")}
    [path] = {parse_environment(text)["SSL_CERT_FILE"] for name, text in files.items() if name.endswith(".env")}
    assert files[path] == "the certificate"
    for own in (replace(SERVICE, no_proxy=None), replace(SERVICE, environment={"SSL_CERT_FILE": SecretStr("/own")})):
        assert not any(path in file.path + file.content for file in supervisor.files(own, "x"))
