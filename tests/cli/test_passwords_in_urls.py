"""The password of a URL reaches no error and no log, wherever the user has put the URL."""

import logging
from pathlib import Path

import pytest
from click.testing import CliRunner

from kairos_app.cli import kairos
from kairos_app.cli.agent.log_format import OneLineFormatter
from kairos_core.crypto.token import format_token
from kairos_testing.transports import token_for_test

SECRET = "hunter2"
URL = f"https://me:{SECRET}-and-more-than-forty-characters@127.0.0.1:1/x"


@pytest.mark.parametrize(
    "words",
    [
        ["status", f"--api={URL}"],
        ["deploy", "127.0.0.1", f"--release={URL}"],
        ["deploy", "127.0.0.1", f"--release={URL.replace('https', 'ftp')}"],
        ["k3s", "resolve", "stable", f"--channel-url={URL}"],
        ["--verbose", "status", f"--api={URL}"],
        ["status", URL],
    ],
)
def test_a_refused_option_is_not_quoted(words: list[str]) -> None:
    result = CliRunner().invoke(kairos, words)
    assert (result.exit_code in (1, 2), "Error: " in result.output, SECRET in result.output) == (True, True, False)


@pytest.mark.parametrize(
    "setting",
    [
        "  relays: ['URL']",
        "  peers: ['URL']",
        "  bootstrap: ['URL']",
        "  disable_dht: 'URL'",
        "kubevip: {eip: 10.0.0.1, manifest_url: 'URL'}",
        "k3s: {install: {version: v1.34.1+k3s1, url: 'URL'}}",
    ],
)
def test_a_refused_setting_is_not_quoted(setting: str, tmp_path: Path) -> None:
    file = tmp_path / "kairos.yaml"
    file.write_text(f"#cloud-config\np2p:\n  network_token: {format_token(token_for_test())}\n")
    assert CliRunner().invoke(kairos, ["validate", str(file)]).exit_code == 0
    file.write_text(f"{file.read_text()}{setting.replace('URL', URL)}\n")
    result = CliRunner().invoke(kairos, ["validate", str(file)])
    assert (result.exit_code, SECRET in result.output) == (1, False), result.output


@pytest.mark.parametrize(
    "text",
    [URL, f"nats://one,nats://{SECRET}@two", f"HTTPS_PROXY=me:{SECRET}@proxy:3128", f"https://a/b?c=d&token={SECRET}"],
)
def test_the_log_hides_a_login(text: str) -> None:
    error = ValueError(text)
    record = logging.LogRecord("kairos", logging.ERROR, "", 0, "cannot use %s", (text,), (ValueError, error, None))
    line = OneLineFormatter().format(record)
    assert (line.count("***"), SECRET in line) == (2, False)


@pytest.mark.parametrize("text", ["localhost:376/shop:1@sha256:0a", "shop:1@sha256:0a", "pi@10.0.0.1", "ssh://pi@node"])
def test_the_log_keeps_images_and_ssh_destinations(text: str) -> None:
    assert OneLineFormatter().format(logging.LogRecord("kairos", logging.INFO, "", 0, text, (), None)) == text
