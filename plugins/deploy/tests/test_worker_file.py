"""A worker's file has all settings of the cluster, except the URL of its database."""

from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner
from kairos_deploy.config_file import ConfigFile
from kairos_deploy.facts import CONFIG, Facts
from kairos_deploy.file_check import check_file
from kairos_deploy.init_command import init
from kairos_deploy.machine import AgentStatus, Machine
from kairos_deploy.ssh import Connection
from kairos_deploy.worker_file import file_for, worker_file

from kairos_app.cli.token import token_for_nodes
from kairos_testing.agents import Network

URL = "postgres://k3s:hush-hush@db/k3s"
TOKEN = token_for_nodes(yaml.safe_load(Network.new(1).cloud_config())["p2p"]["network_token"], 3)
START = f"#cloud-config\np2p:\n  network_token: {TOKEN}\n"


def parsed(text):
    return ConfigFile.parse(Path("kairos.yaml"), START + text)


@pytest.mark.parametrize(
    ("text", "k3s"),
    [
        (f"  auto: {{ha: {{external_db: '{URL}'}}}}  # was {URL}", None),
        (f"p2p.auto.ha.external_db: {URL}", None),
        (f"k3s: {{env: {{K3S_DATASTORE_ENDPOINT: '{URL}', A: b}}}}", {"env": {"A": "b"}}),
        (f"k3s: {{args: ['--datastore-endpoint={URL}', --debug]}}", {"args": ["--debug"]}),
        (f"k3s: {{args: ['-v 2 --datastore-endpoint', '{URL}']}}", {"args": ["-v 2"]}),
        (f"k0s: {{config: {{spec: {{storage: {{type: kine, kine: {{dataSource: '{URL}'}}}}}}}}}}", None),
    ],
)
def test_the_url_is_left_out_however_it_is_set(text, k3s):
    config = parsed(text)
    stripped = worker_file(config)
    assert "hush-hush" not in stripped.text
    assert yaml.safe_load(stripped.text).get("k3s") == k3s
    assert stripped.summary.network == config.summary.network
    assert worker_file(stripped) is stripped


def test_a_file_without_a_database_stays_as_it_is():
    config = parsed("k3s: {args: [--debug]}  # a comment")
    assert worker_file(config) is config


def test_a_workers_file_for_two_masters_gets_no_warning_about_etcd(capsys):
    check_file(worker_file(parsed(f"  auto: {{ha: {{master_nodes: 1, external_db: '{URL}'}}}}")))
    assert "etcd" not in "".join(capsys.readouterr())


@pytest.mark.parametrize(
    ("role", "had_url", "gets_url"),
    [("", None, False), ("worker", True, False), ("master/ha", False, True), ("", True, True), ("", False, False)],
)
def test_only_masters_get_the_url_and_a_silent_machine_keeps_what_it_has(tmp_path, role, had_url, gets_url):
    config = parsed(f"p2p.auto.ha.external_db: {URL}")
    machine = Machine(Connection("n1", tmp_path / "ssh"), 2)
    machine.status = AgentStatus(role=role)
    if had_url is not None:
        text = (config if had_url else worker_file(config)).text
        machine.facts = Facts([("file", CONFIG), *(("line", line) for line in text.splitlines())])
    assert (URL in file_for(machine, config).text) == gets_url


@pytest.mark.parametrize(("option", "has_url"), [("--join", False), ("--no-join", True)])
def test_user_data_has_the_url_only_for_a_new_cluster(tmp_path, option, has_url):
    file = tmp_path / "kairos.yaml"
    file.write_text(f"{START}p2p.auto.ha.external_db: {URL}\n")
    result = CliRunner().invoke(init, ["--config", str(file), "--cloud-init", option])
    assert result.exit_code == 0, result.output
    assert (URL in result.stdout) == has_url
