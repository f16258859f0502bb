import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import click
import pytest
import yaml
from click.testing import CliRunner
from hypothesis import given, seed
from hypothesis import strategies as st

from kairos_app.cli import kairos
from kairos_app.cli.operator_key import announce_key, format_phrase, parse_phrase
from kairos_core.agent.assembly import operator_of
from kairos_core.config import parse_config
from kairos_core.errors import ConfigError


def run(*arguments, typed=None):
    return CliRunner().invoke(kairos, arguments, input=typed)


def named(*texts):
    return operator_of(parse_config([(f"file-{number}", text) for number, text in enumerate(texts)]).p2p)


def test_create_config_creates_the_operator_key_only_once(operator_key_file):
    first, second = run("create-config"), run("create-config")
    phrase = operator_key_file.read_text().strip()
    assert operator_key_file.stat().st_mode & 0o777 == 0o600
    assert phrase in first.stderr
    assert phrase not in first.stdout + second.output
    assert str(named(first.stdout)) == str(named(second.stdout)) == run("operator", "show").stdout.split()[0]


def test_the_operator_commands_print_the_public_key_as_json(operator_key_file):
    key = json.loads(run("operator", "create", "-o", "json").stdout)["p2p"]["operator"]
    assert json.loads(run("operator", "show", "-o", "json").stdout) == [{"key": key, "file": str(operator_key_file)}]


def test_the_recovery_phrase_never_gets_into_the_cloud_config(operator_key_file):
    command = [sys.executable, "-m", "kairos_app.cli", "create-config"]
    merged = subprocess.check_output(command, stderr=subprocess.STDOUT, text=True)
    assert operator_key_file.read_text().strip() not in merged
    assert named(merged) is not None
    assert merged.startswith("#cloud-config\n")
    assert f"# Created the operator key {operator_key_file}." in merged


def test_a_key_that_another_thread_creates_is_announced_in_a_log_without_its_phrase(capfd, monkeypatch):
    monkeypatch.setattr(sys, "stderr", sys.stdout)  # as with `kairos deploy 2>&1 | tee log`
    with click.Context(kairos), ThreadPoolExecutor() as threads:
        threads.submit(announce_key, "Created the operator key.", bytes(32)).result()
    log = capfd.readouterr().out
    assert "# Created the operator key." in log
    assert format_phrase(bytes(32)) not in log


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le"])
def test_an_operator_key_is_read_as_any_editor_saves_it(encoding, operator_key_file):
    content = f"# Schlüssel\r\n\x1b[32m{format_phrase(bytes(32))}\x1b[0m\r\n".encode(encoding)
    recovered = run("operator", "recover", typed=content)
    operator_key_file.write_bytes(content)
    assert (recovered.exit_code, run("operator", "show").stdout) == (0, recovered.stdout)


def test_the_interval_of_a_token_is_a_duration():
    assert json.loads(run("generate-token", "1h30m", "--json").stdout)["interval"] == 5400
    assert [run("generate-token", each).exit_code for each in ("0s", "1.5", "inf", "soon")] == [2] * 4


def test_an_unsaved_operator_key_can_be_restored_from_its_recovery_phrase(operator_key_file, monkeypatch, tmp_path):
    (tmp_path / "home").touch()
    with monkeypatch.context() as patch:
        patch.setenv("KAIROS_OPERATOR_KEY", str(tmp_path / "home" / "key"))
        made = run("create-config")
    assert "the only copy" in made.stderr
    recovered = run("operator", "recover", typed=made.stderr.splitlines()[-1])
    assert recovered.stdout.split() == [str(named(made.stdout)), str(operator_key_file)]


@pytest.mark.parametrize("command", ["create-config", "operator create", "operator recover"])
def test_no_command_overwrites_an_operator_key_file_even_if_it_is_damaged(command, operator_key_file):
    operator_key_file.write_text("damaged")
    result = run(*command.split(), typed=format_phrase(bytes(32)))
    assert (result.exit_code, result.stdout, operator_key_file.read_text()) == (1, "", "damaged")
    assert str(operator_key_file) in result.stderr


def test_the_operator_create_command_explains_how_to_add_the_key_to_a_network(operator_key_file):
    file = run("create-config", "--no-operator-key").stdout
    assert (named(file), operator_key_file.exists()) == (None, False)
    lines = run("operator", "create").stdout
    assert str(named(file, lines)) == yaml.safe_load(lines)["p2p"]["operator"]
    with pytest.raises(ConfigError, match="not a public key") as refusal:
        named(file, f"p2p:\n  operator: {operator_key_file.read_text()}")
    assert operator_key_file.read_text()[:9] not in str(refusal.value)


@seed(1)
@given(st.binary(min_size=32, max_size=32), st.integers(0, 55), st.text(max_size=40))
def test_a_recovery_phrase_is_case_insensitive_and_typos_are_detected(key, at, rubbish):
    phrase = format_phrase(key).replace(" ", "")
    assert parse_phrase(phrase.upper().replace("O", "0")) == key
    for wrong in (phrase[:at] + "ab"[phrase[at] == "a"] + phrase[at + 1 :], phrase[:at], rubbish):
        with pytest.raises(ConfigError, match="14 groups"):
            parse_phrase(wrong)
