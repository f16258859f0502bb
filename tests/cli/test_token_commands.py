"""`kairos generate-token` and `kairos create-config`."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import textwrap
from collections import defaultdict
from ipaddress import ip_network

import pytest
import yaml
from click.testing import CliRunner, Result

from kairos_app.cli import kairos
from kairos_app.cli.bridge import _p2p as bridge_settings
from kairos_core.config import parse_config
from kairos_core.config.cidr_overlap import kubernetes_ranges
from kairos_core.crypto.token import parse_token
from kairos_sdk.overlay.random_pool import random_pool


def run(*arguments: str) -> Result:
    return CliRunner().invoke(kairos, arguments)


def test_generate_token_prints_a_token_and_nothing_else() -> None:
    result = run("generate-token")
    assert (result.exit_code, result.stderr) == (0, "")
    assert result.stdout.count("\n") == 1
    token = parse_token(result.stdout)
    assert token.otp.dht.interval == token.otp.crypto.interval == 3600
    assert token.kairos is not None
    assert token.kairos.quorum is None


def run_on_a_terminal(*words: str) -> tuple[str, str]:
    """Return the standard output, and what a terminal on standard error shows."""
    screen, terminal = os.openpty()
    with open(screen, "rb", buffering=0) as reader, open(terminal, "wb") as writer:
        printed = subprocess.check_output([sys.executable, "-m", "kairos_app.cli", *words], stderr=writer, text=True)
        return printed, reader.read(4096).decode().replace("\r", "")


def test_on_a_terminal_generate_token_leads_on_while_a_script_gets_only_the_token() -> None:
    printed, advice = run_on_a_terminal("generate-token")
    [token] = printed.splitlines()
    file = textwrap.dedent(advice.split("\n\n")[1]).replace("TOKEN", token)
    assert yaml.safe_load(file) == {"p2p": {"network_token": token}}
    assert "sudo kairos install" in advice


def test_on_a_terminal_create_config_names_the_next_step() -> None:
    printed, advice = run_on_a_terminal("create-config", "--no-operator-key")
    assert "sudo kairos install" in advice
    assert list(yaml.safe_load(printed)) == ["p2p"]


def test_each_generated_token_is_different() -> None:
    assert run("generate-token").output != run("generate-token").output


@pytest.mark.parametrize(("nodes", "quorum"), [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3), (1999, 1000)])
def test_the_nodes_option_stores_a_majority_quorum_in_the_token(nodes: int, quorum: int) -> None:
    token = parse_token(run("generate-token", "600", "--nodes", str(nodes)).output)
    assert token.otp.crypto.interval == 600
    assert token.kairos is not None
    assert token.kairos.quorum == quorum
    assert token.kairos is not None
    assert token.kairos.expected == nodes, "the election must not wait for an extra node"
    assert nodes <= 2 * quorum - 1 or nodes == 2 * quorum - 2, "at most 2q-1 nodes vote"


def test_json_output_contains_the_token_the_rotation_interval_and_the_quorum() -> None:
    data = json.loads(run("generate-token", "--nodes", "3", "--json").output)
    assert set(data) == {"token", "interval", "quorum"}
    assert (data["interval"], data["quorum"]) == (3600, 2)
    parse_token(data["token"])


def test_the_maximum_rotation_interval_of_upstream_kairos_is_accepted() -> None:
    assert parse_token(run("g", str(2**63 - 1)).output).otp.dht.interval == 2**63 - 1


@pytest.mark.parametrize(
    "arguments", [("0",), ("-5",), (str(2**63),), ("soon",), ("--nodes", "0"), ("--nodes", "2000")]
)
def test_a_wrong_argument_is_an_error_with_exit_code_2(arguments: tuple[str, ...]) -> None:
    result = run("generate-token", *arguments)
    assert (result.exit_code, result.stdout) == (2, "")


def test_create_config_prints_a_configuration_that_is_valid_without_edits() -> None:
    text = run("create-config", "--nodes", "5").stdout
    assert text.startswith("#cloud-config\n")
    config = parse_config([("created", text)])
    assert config.p2p is not None
    token = parse_token(config.p2p.network_token.get_secret_value())
    assert token.kairos is not None
    assert token.kairos.quorum == 3
    assert list(yaml.safe_load(text)) == ["p2p"]
    assert (config.p2p.vpn.firewall, config.p2p.dns) == (None, None)  # the defaults are in the code


@pytest.mark.parametrize(
    ("nodes", "length", "pods"),
    [
        (127, 24, "10.42.0.0/16"),
        (128, 23, "10.42.0.0/16"),
        (300, 22, "10.48.0.0/15"),
        (1999, 20, "10.48.0.0/12"),
    ],
)
def test_create_config_chooses_address_ranges_large_enough_for_the_node_count(
    nodes: int, length: int, pods: str
) -> None:
    config = parse_config([("created", run("create-config", "--nodes", str(nodes)).stdout)])
    assert config.p2p is not None
    assert config.p2p.vpn.subnet.prefixlen == length
    assert str(kubernetes_ranges(config)[0].network) == pods
    assert not config.warnings


def test_kairos_bridge_finds_the_random_address_pool_from_the_token_alone() -> None:
    p2p = yaml.safe_load(run("create-config").stdout)["p2p"]
    assert p2p["vpn"]["subnet"] != "10.1.0.0/24"
    given = defaultdict(lambda: None, token=p2p["network_token"])
    assert dict(bridge_settings(given))["vpn"] == {"subnet": p2p["vpn"]["subnet"]}
    assert "vpn" not in dict(bridge_settings(given | {"paths": ["kairos.yaml"]}))


def test_random_address_pools_avoid_well_known_ranges() -> None:
    known = "10.0.0.0/15 10.42.0.0/15 10.48.0.0/12 10.88.0.0/15 10.96.0.0/12 10.244.0.0/16 100.64.0.0/10 172.17.0.0/16"
    pools = {random_pool(avoid=()) for _ in range(5)}
    assert len(pools) > 1
    assert not any(pool.overlaps(ip_network(each)) for pool in pools for each in known.split())


@pytest.mark.parametrize(
    ("routes", "within"),
    [
        ("0.0.0.0/1 128.0.0.0/1 ::/0 10.64.0.0/11", "10.112.0.0/12"),
        ("10.0.0.0/8", "172.16.0.0/16"),
        ("10.0.0.0/8 172.16.0.0/12", "198.19.0.0/16"),
        ("10.0.0.0/8 172.16.0.0/12 198.18.0.0/15 10.64.0.0/11", "10.112.0.0/12"),
    ],
)
def test_a_random_address_pool_avoids_existing_routes(routes: str, within: str) -> None:
    assert random_pool(avoid=map(ip_network, routes.split())).subnet_of(ip_network(within))


def test_the_help_explains_the_nodes_option() -> None:
    assert "never forms two clusters" in " ".join(run("generate-token", "--help").output.split())


@pytest.mark.parametrize("words", [("generate-token",), ("create-config", "--no-operator-key")])
def test_a_file_into_which_a_token_is_redirected_becomes_private(tmp_path, words: tuple[str, ...]) -> None:
    file = tmp_path / "token"
    file.touch(0o644)
    with file.open("w") as output:
        subprocess.run([sys.executable, "-m", "kairos_app.cli", *words], stdout=output, check=True)
    assert file.read_text()
    assert file.stat().st_mode & 0o777 == 0o600
