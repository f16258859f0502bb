"""A replaced operator key is kept, opens what it has sealed, and is never preferred."""

import os

import pytest
from click.testing import CliRunner

from kairos_app.cli import operator_key
from kairos_app.cli.configuration.renew_config import config_for_rebuild, config_with_operator
from kairos_app.cli.operator_key import format_phrase, preferred_keys, read_operator_keys, successor_of
from kairos_app.cli.security.operator import operator
from kairos_app.doctor.config_summary import summarize_config
from kairos_core import ConfigError, Identity, PeerId
from kairos_core.yaml.parsers import load_yaml
from kairos_testing.agents import Network

KEY = Identity(b"n" * 32).peer_id
OTHER = Identity(b"o" * 32).peer_id


def run(*words, typed=None):
    return CliRunner().invoke(operator, words, input=typed)


def create(*options):
    return PeerId.parse(run("create", *options).stdout.split()[-1])


def ids(keys):
    return [key.peer_id for key in keys]


def test_each_replacement_makes_a_new_key_and_keeps_all_earlier_ones(operator_key_file):
    first, second, third = create(), create("--replace"), create("--replace")
    assert ids(read_operator_keys()) == [third, first, second]
    assert ids(preferred_keys(read_operator_keys())) == [third]
    assert [successor_of(each) and successor_of(each).peer_id for each in (first, second, third)] == [
        third,
        third,
        None,
    ]
    assert {each.stat().st_mode & 0o777 for each in operator_key_file.parent.glob("*.key*")} == {0o600}


def test_create_says_that_an_existing_key_is_not_new():
    assert "--replace" not in run("create").stderr
    assert "not a new key. To replace it, run: kairos operator create --replace" in run("create").stderr


@pytest.mark.parametrize("writes", [0, 1])
def test_an_interrupted_replacement_loses_no_key_and_can_be_repeated(writes, monkeypatch):
    first = create()
    allowed = [operator_key.write_whole] * writes

    def write_until_full(*arguments, **options):
        if not allowed:
            raise OSError(28, "No space left on device")
        allowed.pop()(*arguments, **options)

    with monkeypatch.context() as patched:
        patched.setattr(operator_key, "write_whole", write_until_full)
        assert "It is unchanged" in str(run("create", "--replace").exception)
    assert (read_operator_keys()[0].peer_id, successor_of(first)) == (first, None)
    second = create("--replace")
    assert ids(read_operator_keys()) == [second, first]


def test_a_damaged_key_is_kept_when_it_is_replaced(operator_key_file):
    operator_key_file.write_text("damaged")
    key = create("--replace")
    assert ids(read_operator_keys()) == [key]
    assert operator_key_file.with_name(f"{operator_key_file.name}.old-1").read_text() == "damaged"


def test_a_former_key_never_becomes_the_key_of_a_new_cluster(operator_key_file):
    first, second = create(), create("--replace")
    operator_key_file.unlink()
    assert create() not in (first, second)


def test_a_colleague_takes_the_new_phrase_only_with_replace():
    first = create()
    phrase = format_phrase(b"n" * 32)
    assert "kairos operator recover --replace" in str(run("recover", typed=phrase).exception)
    assert run("recover", "--replace", typed="mistyped").exit_code
    for _ in range(2):
        assert not run("recover", "--replace", typed=phrase).exit_code
    assert ids(read_operator_keys()) == [KEY, first]


def test_the_variable_can_prefer_a_former_key_but_not_replace_it(monkeypatch):
    first, second = create(), create("--replace")
    monkeypatch.setenv("KAIROS_OPERATOR_KEY", f"{os.environ['KAIROS_OPERATOR_KEY']}.old-1")
    assert ids(read_operator_keys()) == [first, second]
    assert ids(preferred_keys(read_operator_keys())) == [first]
    assert "replaced already" in str(run("create", "--replace").exception)


@pytest.mark.parametrize("is_in_setting", [False, True])
def test_a_rebuild_from_an_earlier_copy_does_not_trust_the_former_key_again(is_in_setting, operator_key_file):
    network = Network.new(1, operator=True)
    operator_key_file.write_text(network.operator_key)
    settings = {"operator": str(create())} if is_in_setting else {}
    new = create("--replace")
    assert summarize_config([("file", config_for_rebuild(network.cloud_config(**settings), "old"))]).operator == new


@pytest.mark.parametrize(
    "text",
    [
        "#cloud-config\np2p:\n  # network_token: secret\n  network_token: abc  # secret\n",
        "p2p:\r\n    network_token: >-\r\n      abc\r\n      def\r\n",
        f"p2p:\n  network_token: abc\n  operator: '{OTHER}'  # ours\n",
        f"p2p: {{operator: {OTHER}}}\n",
        '{"p2p": {"network_token": "abc"}}',
        "p2p:\n  network_token: abc\ntolerations:\n  - operator: Exists\n",
        f"p2p:\n  operator: {OTHER}\ntolerations:\n  - operator: Exists\n",
    ],
    ids=["comments", "folded", "quoted", "flow", "json", "toleration", "toleration-and-key"],
)
def test_only_the_operator_key_changes_in_a_file(text):
    edited = config_with_operator(text, KEY, "file")
    before = load_yaml(text)
    assert load_yaml(edited) == before | {"p2p": before["p2p"] | {"operator": str(KEY)}}
    assert edited.count("#") == text.count("#")
    assert config_with_operator(edited, KEY, "file") == edited


def test_a_file_that_cannot_be_edited_is_named_without_its_token():
    with pytest.raises(ConfigError, match=f"cannot edit old.yaml. Set p2p.operator to {KEY} in that file, and"):
        config_with_operator("kairos:\n  network_token: abc\n", KEY, "old.yaml")
