"""The metrics port, the command `kairos metrics`, and the metrics that name machines."""

import asyncio
import json
import re
from dataclasses import replace
from http.client import HTTPConnection

import pytest
import yaml
from click.testing import CliRunner

from kairos_app.api.metrics import scrape
from kairos_app.builtin.monitoring.commands import metrics
from kairos_app.builtin.monitoring.job import MetricsJob, MetricsSettings
from kairos_core import ConfigError, ControlError, SecretStr
from kairos_core.config import parse_config
from kairos_core.registry.registry import load_plugins
from kairos_testing.agents import Network
from kairos_testing.control import FakeControl, fake_machine
from kairos_testing.jobs import FakeJobHost, check_job, running
from kairos_testing.ports import free_port
from kairos_testing.served import served_node

CUSTOM = "a-token-that-the-administrator-chose"


@pytest.fixture
def agent(tmp_path):
    with served_node(tmp_path) as node:
        yield node


@pytest.fixture
def host(agent, tmp_path):
    host = FakeJobHost(tmp_path)
    host.me = replace(host.me, peer=agent.control.node.me.peer, address="127.0.0.1")
    host.api_socket = agent.unix.removeprefix("unix://")
    return host


@pytest.fixture
def port():
    return free_port()


async def published(host, address):
    async for _ in host.changes():
        if host.published("monitoring").get(host.me.peer, {}).get("address") == address:
            return


async def request(port, token, path="/metrics", method="GET", address="127.0.0.1"):
    def send():
        connection = HTTPConnection(address, port)
        try:
            connection.request(method, path, headers={"Host": "node-1.example", "Authorization": f"Bearer {token}"})
            response = connection.getresponse()
            return response.status, response.read().decode()
        finally:
            connection.close()

    return await asyncio.to_thread(send)


async def run_command(agent, job, *arguments):
    agent.control.job = {"monitoring": job}.get
    return await asyncio.to_thread(CliRunner().invoke, metrics, [*arguments, "--api", agent.unix])


async def test_the_metrics_job_passes_the_conformance_check(port):
    await check_job(lambda: MetricsJob(MetricsSettings(enable=True, address="127.0.0.1", port=port)))


async def test_a_disabled_metrics_job_withdraws_its_scrape_target_and_ends(host):
    host.publish("monitoring", {"address": "127.0.0.1", "port": 7375})
    await MetricsJob(MetricsSettings()).run(host)
    assert host.published("monitoring") == {}


async def test_a_bridge_with_the_nodes_configuration_opens_no_metrics_port(agent, host):
    host.is_bridge = True
    await MetricsJob(MetricsSettings(enable=True, port=agent.port)).run(host)  # listening on this port would fail
    assert host.published("monitoring") == {}


async def test_the_metrics_token_grants_only_reading_the_metrics(agent, host, port):
    job = MetricsJob(MetricsSettings(enable=True, port=port))
    async with running(job, host):
        await published(host, "127.0.0.1")
        token = (await run_command(agent, job, "token")).stdout.strip()
        status, text = await request(port, token)
        assert (status, "\nkairos_peers 2.0\n" in text) == (200, True)
        for wrong in ("", token[:-1], "é", agent.token):
            assert (await request(port, wrong))[0] == 401
        for path in ("/", "/api/v1/status", "/api/v1/kubeconfig", "/metrics/../api/v1/status"):
            assert (await request(port, token, path))[0] == 404
        assert (await request(port, token, method="POST"))[0] == 405
    for path in ("/api/v1/prometheus", "/api/v1/kubeconfig"):
        assert agent.ask("GET", path, headers={"Authorization": f"Bearer {token}"}, tcp=True).status == 401


async def test_a_configured_metrics_token_replaces_the_default_token(host, port):
    async with running(MetricsJob(MetricsSettings(enable=True, port=port, token=SecretStr(CUSTOM))), host):
        await published(host, "127.0.0.1")
        assert (await request(port, CUSTOM))[0] == 200
        assert (await request(port, MetricsJob(MetricsSettings()).token(host)))[0] == 401
    assert CUSTOM not in repr(host.topics)


async def test_the_metrics_server_moves_to_the_nodes_new_address(host, port):
    job, host.me = MetricsJob(MetricsSettings(enable=True, port=port)), replace(host.me, address=None)
    async with running(job, host):
        for address in ("127.0.0.1", "127.0.0.2"):
            await asyncio.sleep(0)
            host.me = replace(host.me, address=address)
            host.wake()
            await published(host, address)
            assert (await request(port, job.token(host), address=address))[0] == 200
        with pytest.raises(ConnectionRefusedError):
            await request(port, job.token(host))


async def test_the_error_for_a_busy_metrics_port_names_the_setting(agent, host):
    with pytest.raises(ControlError, match=r"cannot listen on 127\.0\.0\.1:.*p2p\.metrics\.port"):
        await MetricsJob(MetricsSettings(enable=True, port=agent.port)).run(host)


@pytest.mark.parametrize("invalid", [{"address": "10.1.0.1:7375"}, {"token": "too-short"}, {"token": "a b" * 10}])
def test_invalid_metrics_settings_are_rejected_without_showing_the_token(invalid):
    with pytest.raises(ConfigError, match=f"p2p.metrics.{next(iter(invalid))}") as error:
        parse_config([("test", Network.new(1).cloud_config(metrics=invalid))], load_plugins().sections())
    assert invalid.get("token", CUSTOM) not in str(error.value)


async def test_the_scrape_config_has_a_unique_name_for_each_valid_target(agent, host):
    machines = [fake_machine(1), fake_machine(2, name="pi"), fake_machine(3, name="pi"), fake_machine(4)]
    agent.control.node = replace(agent.control.node, machines=tuple(machines))
    await (job := MetricsJob(MetricsSettings())).run(host)
    assert "Set p2p.metrics.enable to true" in str((await run_command(agent, job, "config")).exception)
    addresses = ["10.1.0.1", "10.1.0.2", "fd00::3", "other.example"]
    host.topics["monitoring"] = {m.peer: {"address": a, "port": 7375} for m, a in zip(machines, addresses, strict=True)}
    result = await run_command(agent, job, "config")
    [scraping] = yaml.safe_load(result.stdout)["scrape_configs"]
    assert {each["labels"]["instance"]: each["targets"] for each in scraping["static_configs"]} == {
        "node-1": ["10.1.0.1:7375"],
        f"pi-{machines[1].peer.short}": ["10.1.0.2:7375"],
        f"pi-{machines[2].peer.short}": ["[fd00::3]:7375"],
    }
    assert result.stderr == "Warning: these machines do not serve metrics: node-4\n"
    assert json.loads((await run_command(agent, job, "config", "-o", "json")).stdout) == yaml.safe_load(result.stdout)


async def test_scrape_targets_and_metrics_use_the_same_safe_and_unique_machine_names(agent, host):
    machines = [fake_machine(number, name=name) for number, name in enumerate(("pi", "pi", "<b>", "a b"), 1)]
    agent.control.node = replace(agent.control.node, machines=tuple(machines))
    await (job := MetricsJob(MetricsSettings())).run(host)
    host.topics["monitoring"] = {each.peer: {"address": "10.1.0.1", "port": 7375} for each in machines}
    [scraping] = yaml.safe_load((await run_command(agent, job, "config")).stdout)["scrape_configs"]
    names = [each["labels"]["instance"] for each in scraping["static_configs"]]
    assert names == [prefix + each.peer.short for prefix, each in zip(("pi-", "pi-", "", ""), machines, strict=True)]
    assert re.findall(r'machine="(.*?)"', scrape(agent.control).body.decode()) == names


async def test_a_bridge_does_not_print_the_default_token_if_the_machines_use_a_configured_token(agent, host):
    await (job := MetricsJob(MetricsSettings())).run(host)
    host.topics["monitoring"] = {fake_machine(2).peer: {"address": "10.1.0.2", "port": 7375, "has_custom_token": True}}
    assert "use p2p.metrics.token" in str((await run_command(agent, job, "token")).exception)
    job.settings = MetricsSettings(token=SecretStr(CUSTOM))
    assert (await run_command(agent, job, "token")).stdout.strip() == CUSTOM


def test_the_metrics_name_the_state_of_each_machine_and_contain_no_free_text_from_peers():
    control, text = FakeControl(), 'evil"} 1\nkairos_peers 9'
    odd, bridge = replace(fake_machine(4, name=text), engine=text), replace(fake_machine(5), kind="operator")
    control.node = replace(control.node, machines=(*control.node.machines, odd, bridge))
    body = scrape(control).body.decode()
    assert "evil" not in body
    assert [line for line in body.splitlines() if line.startswith("kairos_machine_state")][2:] == [
        f'kairos_machine_state{{machine="node-3",peer="{fake_machine(3).peer}",role="undecided",state="silent"}} 1.0',
        f'kairos_machine_state{{machine="{odd.peer.short}",peer="{odd.peer}",role="worker",state="ready"}} 1.0',
    ]
