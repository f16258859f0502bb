from base64 import b64encode

import pytest
from click.testing import CliRunner

from kairos_app.cli import kairos
from kairos_app.cli.operator_key import format_phrase, read_operator_keys
from kairos_core.crypto.identity import Identity
from kairos_sdk.system.variables import is_content, variables_to_save

SEED = bytes(range(32))
PHRASE = format_phrase(SEED)
KEY = str(Identity(SEED).peer_id)


@pytest.fixture(autouse=True)
def workspace(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def run(*arguments, typed=None):
    return CliRunner().invoke(kairos, arguments, input=typed)


@pytest.mark.parametrize(
    "value",
    [PHRASE, f"{PHRASE}\r\n", f'"{PHRASE.upper()}"', *(PHRASE.replace(" ", each) for each in ("", "-", "\n"))],
)
def test_the_variable_may_have_the_recovery_phrase(value, tmp_path, monkeypatch):
    monkeypatch.setenv("KAIROS_OPERATOR_KEY", value)
    assert [str(key.peer_id) for key in read_operator_keys()] == [KEY]
    assert run("operator", "show").output == f"{KEY}  $KAIROS_OPERATOR_KEY\n"
    assert "Unset it first" in run("operator", "recover", typed=PHRASE).output
    assert not variables_to_save(["KAIROS_OPERATOR_KEY"])
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("value", [PHRASE[:-1], PHRASE[:34], f"{PHRASE} /x.", b64encode(PHRASE.encode()).decode()])
@pytest.mark.parametrize("command", ["operator show", "operator create", "create-config"])
def test_a_damaged_phrase_is_neither_printed_nor_taken_for_a_file(command, value, tmp_path, monkeypatch):
    monkeypatch.setenv("KAIROS_OPERATOR_KEY", value)
    done = run(*command.split())
    assert done.exit_code
    assert "$KAIROS_OPERATOR_KEY is not a valid operator key" in done.output
    assert value[:9] not in done.output
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    "path",
    [
        "key",
        "my keys/prod.key",
        r"C:\Users\Ana Lima\operator.key",
        "/builds/acme/shop.tmp/KAIROS_OPERATOR_KEY",
        "/home/runner/work/_temp/0b1c2d3e-aaaa-bbbb-cccc-0123456789ab",
        "/var/lib/jenkins/workspace/" + "a_long_name/" * 8 + "key",
    ],
)
def test_a_path_stays_a_path_before_its_file_exists(path):
    assert not is_content(path)
