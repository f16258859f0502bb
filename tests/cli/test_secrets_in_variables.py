import pwd
from base64 import b64encode

import pytest
from click.testing import CliRunner

from kairos_app.api.clusters import selected_cluster
from kairos_app.cli import kairos
from kairos_app.cli.kubeconfig import default_file
from kairos_app.cli.operator_key import format_phrase, read_operator_keys
from kairos_core.crypto.identity import Identity
from kairos_core.errors import ConfigError
from kairos_sdk.system.directories import cache_directory, config_directory
from kairos_sdk.system.variables import is_content, variables_to_save
from kairos_testing.agents import Network

SEED = bytes(range(32))
PHRASE = format_phrase(SEED)
KEY = str(Identity(SEED).peer_id)


@pytest.fixture(autouse=True)
def workspace(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("XDG_RUNTIME_DIR", "XDG_CACHE_HOME"):
        monkeypatch.setenv(name, str(tmp_path))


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


def test_the_clusters_file_may_be_in_a_variable_as_text_or_as_a_path(tmp_path, monkeypatch):
    text = Network.new(1).cloud_config()
    monkeypatch.setenv("KAIROS_CLUSTER_CONFIG", text)
    file = selected_cluster().file
    assert (file.read_text(), file.stat().st_mode & 0o777) == (text, 0o600)
    monkeypatch.setenv("KAIROS_CLUSTER_CONFIG", Network.new(1).cloud_config())
    assert selected_cluster().file != file
    monkeypatch.setenv("KAIROS_CLUSTER_CONFIG", str(file.relative_to(tmp_path)))
    assert selected_cluster().file == file


@pytest.mark.parametrize(
    ("variable", "command"),
    [
        ("KAIROS_CLUSTER", "status"),
        ("KAIROS_CLUSTER_CONFIG", "validate"),
        ("KAIROS_CLUSTER_CONFIG", "status"),
        ("KAIROS_OPERATOR_KEY", "operator create"),
        ("KAIROS_MEMBER_KEY_FILE", "forward node:22"),
        ("EDGEVPNCONFIG", "bridge"),
    ],
)
@pytest.mark.parametrize("form", ["{}", "p2p: {{network_token: {}", "p2p:\n  network_token: {}\n x"])
def test_a_secret_that_does_not_fit_its_variable_is_not_printed(variable, command, form, monkeypatch):
    token = Network.new(1).token
    monkeypatch.setenv(variable, form.format(token))
    done = run(*command.split())
    assert isinstance(done.exception, SystemExit)
    assert variable in done.output
    assert not any(token[at : at + 12] in done.output for at in range(0, len(token) - 12, 12))


def test_a_kubeconfig_in_its_variable_is_not_taken_for_file_names(monkeypatch):
    monkeypatch.setenv("KUBECONFIG", "apiVersion: v1\nusers: [{user: {token: secret}}]")
    with pytest.raises(ConfigError, match=r"^\$KUBECONFIG has the content of a file"):
        default_file()


def test_a_user_without_a_home_directory_writes_nothing_into_the_working_directory(monkeypatch):
    def unknown(uid):
        raise KeyError(uid)

    monkeypatch.setattr(pwd, "getpwuid", unknown)
    for name in ("HOME", "KUBECONFIG"):
        monkeypatch.delenv(name, raising=False)
    assert (config_directory({}).parts[1], default_file().parts[1]) == ("nonexistent", "nonexistent")


def test_the_cache_moves_to_a_private_temporary_directory_if_the_home_is_unusable(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", "/dev/null")
    cache = cache_directory({"TMPDIR": str(tmp_path)})
    assert (cache.parent, cache.stat().st_mode & 0o777) == (tmp_path, 0o700)
    monkeypatch.setenv("HOME", str(tmp_path))
    assert cache_directory({}) == tmp_path / ".cache/kairos"
