"""`kairos forward`: its errors before it joins a network, and its manifest."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner, Result

from kairos_app.builtin.forward.command import forward
from kairos_app.builtin.forward.expose import expose
from kairos_app.cli import kairos
from kairos_core.config import parse_config
from kairos_core.crypto.token import format_token, new_token
from kairos_core.model import Address
from kairos_core.registry.registry import load_plugins

TOKEN = format_token(new_token(lambda alphabet: alphabet[6]))


def run(*words: str, token: str = TOKEN) -> Result:
    return CliRunner().invoke(kairos, ["forward", *words], env={"KAIROS_TOKEN": token})


@pytest.mark.parametrize(
    ("words", "code", "message"),
    [
        ("db", 2, "(example: node-3:5432)"),
        ("db:65536", 2, "is not a valid NODE:PORT"),
        ("pod/db:1", 2, "(example: svc/db:5432)"),
        ("svc/db:1 -n A", 2, "is not a valid namespace"),
        ("svc/db.shop:1 -n other", 2, "--namespace applies only"),
        ("db:1 -n shop", 2, "--namespace applies only"),
        ("svc/db:sql", 2, "choose a local port with --listen"),
        ("db:1 --listen soon", 2, "is not a valid [HOST:]PORT"),
        ("db:1 --image x", 2, "Add --manifest"),
        ("db:1 --manifest", 1, "name it with --image"),
        ("a.b:1 --manifest --image x", 1, "Give another with --name"),
    ],
)
def test_invalid_arguments_get_one_error_with_a_suggested_fix(words: str, code: int, message: str) -> None:
    result = run(*words.split())
    assert (result.exit_code, result.stdout) == (code, "")
    assert message in result.stderr


def test_a_missing_token_or_busy_port_is_reported_before_joining_the_network(tmp_path: Path) -> None:
    assert "forward needs the network token" in run("db:1", "--api", f"{tmp_path}/api.sock", token="").stderr
    with socket.create_server(("127.0.0.1", 0)) as taken:
        assert "Address already in use. Choose a free port" in run(f"db:{taken.getsockname()[1]}").stderr


def test_the_generated_manifest_contains_the_token_only_in_its_secret(tmp_path: Path) -> None:
    file, node = tmp_path / "kairos.yaml", "-a\n---\n{b} #"
    file.write_text(f"p2p: {{network_token: {TOKEN}, relays: ['192.0.2.2:443']}}\nk3s: {{env: {{A: hidden}}}}\n")
    flags = f"-c {file} --manifest --image x:1 --name db --listen 80 --peer 192.0.2.1:7373 --bootstrap 192.0.2.3:1"
    text = run(*flags.split(), "--", f"{node}:5432", token="").stdout
    secret, deployment, service = yaml.safe_load_all(text)
    assert "hidden" not in text
    assert TOKEN not in str([deployment, service])

    stored = secret["stringData"]["kairos.yaml"]
    p2p = parse_config([("secret", stored)], load_plugins().sections()).p2p
    assert p2p.network_token.get_secret_value() == TOKEN
    assert all(address in stored for address in ("192.0.2.1:7373", "192.0.2.2:443", "192.0.2.3:1"))

    pod = deployment["spec"]["template"]
    given = forward.make_context("forward", pod["spec"]["containers"][0]["command"][2:]).params
    assert given["remote"] == Address(node, 5432)
    assert service["spec"]["ports"] == [{"port": 80, "targetPort": given["listen"].port}]
    assert service["spec"]["selector"] == pod["metadata"]["labels"]
    assert pod["spec"]["volumes"][0]["secret"]["secretName"] == secret["metadata"]["name"]


def test_the_manifest_for_a_service_keeps_its_namespace() -> None:
    _, deployment, service = yaml.safe_load_all(run("svc/db:5432", "-n", "shop", "--manifest", "--image=x").stdout)
    assert deployment["spec"]["template"]["spec"]["containers"][0]["command"][-1] == "svc/db.shop:5432"
    assert service["metadata"]["name"] == "db"


def test_the_manifest_of_expose_keeps_a_valid_key_in_its_secret(tmp_path: Path) -> None:
    def manifest(*words: str) -> Result:
        return CliRunner().invoke(expose, ["db.shop:5432", "--manifest", "--image=x", f"--token={TOKEN}", *words])

    secret, deployment = yaml.safe_load_all(first := manifest("--name=db").stdout)
    key, file = secret["stringData"]["key"], tmp_path / "key"
    assert key not in str(deployment)
    assert key not in manifest("--name=db").stdout
    file.write_text(f"{key}\r\n")
    assert manifest("--name=db", f"--key={file}").stdout == first
    file.write_text(key[1:])
    refusal = manifest("--name=db", f"--key={file}").stderr
    assert "64 hexadecimal digits" in refusal
    assert key[1:] not in refusal
    assert "Give another with --name" in str(manifest("--name=a.b").exception)


@pytest.mark.parametrize("word", ["y", "n", "on", "1234567890123e45", "0123456789012389", "0o17"])
def test_the_manifest_quotes_text_that_kubectl_would_read_as_a_boolean_or_number(word: str) -> None:
    text = run("db:80", "--manifest", "--image", word).stdout
    assert f"image: '{word}'\n" in text
    assert "port: 80\n" in text


def test_the_configuration_of_the_daemonset_is_valid() -> None:
    config_map, _ = yaml.safe_load_all((Path(__file__).parents[2] / "deploy/vpn-daemonset.yaml").read_text())
    documents = [("secret", f"p2p: {{network_token: {TOKEN}, vpn: {{port: 7376}}}}"), *config_map["data"].items()]
    config = parse_config(documents, load_plugins().sections())
    assert (config.p2p.role, config.warnings) == ("none", ())
    assert not config.p2p.vpn.port, "the machine's own agent has the port of the file"
