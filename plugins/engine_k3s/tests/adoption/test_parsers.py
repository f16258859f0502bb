"""Units, environment files and config.yaml are read as systemd and k3s read them."""

import os
import re
import subprocess

import pytest
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st
from kairos_engine_k3s.adoption.translation import SET_BY_KAIROS, without_keys
from kairos_engine_k3s.adoption.unit import parse_lines, parse_variables, read_unit, split_words
from kairos_engine_k3s.launch import HOME

from kairos_core import EngineError, SecretStr
from kairos_core.yaml.parsers import load_yaml
from kairos_sdk.service.environment import format_environment
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.systemd import format_command

seeded = settings(derandomize=True, database=None)
TRICKY = st.text(" \t\n\\'\"$%{}#;=[]`anNs5\xa0é", max_size=24)


def unit_of(directory, text):
    (directory / "k3s.service").write_bytes(text.encode())
    return read_unit(Disk(HOME, directory), "k3s", ["/k3s.service"])


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    return tmp_path_factory.mktemp("units")


@seeded
@given(words=st.lists(TRICKY.filter(bool), max_size=4))
def test_a_command_that_kairos_writes_is_read_back(directory, words):
    text = f"[Service]\nExecStart={format_command(['/bin/k3s', *words])}\n"
    assert unit_of(directory, text).command == ("/bin/k3s", *words)


@seeded
@given(st.dictionaries(st.from_regex(r"[A-Z_]{1,4}", fullmatch=True), TRICKY))
def test_variables_that_kairos_writes_are_read_back(variables):
    text = format_environment({name: SecretStr(value) for name, value in variables.items()})
    assert parse_variables("file", text) == variables


@seeded
@given(before=TRICKY, after=TRICKY)
def test_any_text_is_read_or_refused_without_quoting_it(directory, before, after):
    text = f"{before}-hunter2{after}"
    for read in (
        lambda: unit_of(directory, f"[Service]\nEnvironment=A={text}\nExecStart=/bin/k3s $A {text}"),
        lambda: parse_variables("file", f"A={text}"),
        lambda: list(parse_lines("file", text, "k3s")),
        lambda: without_keys("file", f"token: {text}"),
    ):
        try:
            read()
        except EngineError as error:
            assert "hunter2" not in str(error)


SAVED = {
    "quotes": "[Service]\nExecStart=/bin/true 'a'\"b\" 'it'\\''s' c\\sd \"e\\\"f\" '' 5%, 1%%N %N\xa0x\n",
    "a comment inside": "[Service]\nExecStart=/bin/true \\\n# a \\\n\t'b' \\\n ; c\n d \\\n\nNice=1\n",
    "a break inside quotes": '[Service]\nExecStart=/bin/true "a \\\n   b" \\\\\nNice=1\n',
    "a backslash at the end": "[Service]\nExecStart=/bin/true a \\",
    "windows": "\ufeff[Service]\r\nExecStart=/bin/true \\\r\n  a\r\nEnvironment=A=b\r\n",
    "spaces": " [Service] \n\tExecStart =\t/bin/true\ta \n  Environment = \"A=b c\" D='e'f 1X=y Z\n",
    "resets": "[Service]\nEnvironment=A=b\nExecStart=/bin/false\nEnvironment=\nExecStart=\nExecStart=/bin/true\n",
    "wrong sections": "Environment=A=b\n[Unit]\nEnvironment=C=d\nExecStart=/bin/a\n[Service]\nExecStart=/bin/true\n",
}


@pytest.mark.parametrize("name", SAVED)
def test_a_unit_has_the_command_and_the_variables_that_systemd_finds(tmp_path, name):
    unit = unit_of(tmp_path, SAVED[name])
    done = subprocess.run(
        ["systemd-analyze", "verify", "--man=no", str(tmp_path / "k3s.service")],
        capture_output=True,
        check=False,
        text=True,
        env=os.environ | {"SYSTEMD_LOG_LEVEL": "debug", "SYSTEMD_UNIT_PATH": str(tmp_path)},
    )
    [command] = re.findall(r"Command Line: (.*)", done.stdout)
    assert list(unit.command) == split_words(command)  # it prints only the simplest quotes
    assert unit.environment == dict(re.findall(r"\tEnvironment: (\w+)=(.*)", done.stdout))


def test_variables_in_a_command_are_replaced_and_files_override_the_unit(tmp_path):
    (tmp_path / "k3s.env").write_text("A=\"-v 2 --node-label 'a b'\"\n")
    text = "[Service]\nEnvironmentFile=-/%N.env\nEnvironment=A=old B='c d'\nExecStart=k3s $A x${B}$$ $UNSET y$B\n"
    assert unit_of(tmp_path, text).command == ("k3s", "-v", "2", "--node-label", "a b", "xc d$", "y$B")


@pytest.mark.parametrize("words", ["'hunter2", "hunter2 \\ \n -v 2", "hunter2\\q", "hunter2 %H"])
def test_a_command_that_is_not_understood_is_refused(tmp_path, words):
    with pytest.raises(EngineError, match=r"ExecStart= in /k3s\.service") as caught:
        unit_of(tmp_path, f"[Service]\nExecStart=/bin/k3s {words}\n")
    assert "hunter2" not in str(caught.value)


@pytest.mark.parametrize(
    ("text", "variables"),
    [
        ("", {}),
        ("# A=b\n ; it's\nexport C=d\nE\n", {}),
        (" A = b c \t\nA2=\n", {"A": "b c", "A2": ""}),
        ("A=b # c 'd'", {"A": "b # c 'd'"}),
        ("A='it'\"'\"'s'", {"A": "it's"}),
        ('A="\\$b \\n \\\\"', {"A": "$b \\n \\"}),
        ("A='b\nC=d'\nE=f\\\ng\\ ", {"A": "b\nC=d", "E": "fg "}),
        ("export A='b\nC=d'\n", {}),
    ],
)
def test_an_environment_file_is_read_as_by_systemd(text, variables):
    assert parse_variables("file", text) == variables


@pytest.mark.parametrize("text", ["A='b\nC=d\n", "export A='b\nC=d\n", "# A=b \\\nC=d\n"])
def test_an_environment_file_is_refused_if_a_line_may_swallow_the_next(text):
    with pytest.raises(EngineError, match="cannot read file"):
        parse_variables("file", text)


@pytest.mark.parametrize(
    ("text", "rest"),
    [
        ("", ""),
        ("# token: a\n", "# token: a\n"),
        ("---\ntoken: hunter2", "---\n"),
        ("\ufefftoken:\thunter2\t# mine\ndebug:\ttrue\n", "debug:\ttrue\n"),
        ("  't': hunter2\n  debug: true\n", "  debug: true\n"),
        ("token: >-\n  hunter2\n# about debug\ndebug: true\n", "# about debug\ndebug: true\n"),
        ('token: "a\n  hunter2"\ndebug: true\n', "debug: true\n"),
        ("node-ip+:\n- a\n# or\n- b\n\n# about debug\ndebug: true\n", "\n# about debug\ndebug: true\n"),
        ("node-ip: [\n  a,\n]\nserver:\ndebug: true\n...\n", "debug: true\n...\n"),
        ("node-label:\n- |\n  token: a\nagent-token: b\n", "node-label:\n- |\n  token: a\nagent-token: b\n"),
    ],
)
def test_only_the_lines_of_kairos_keys_change(text, rest):
    assert re.sub("# Kairos sets .*\n", "", without_keys("file", text)) == rest


@seeded
@given(
    st.dictionaries(
        st.sampled_from([*SET_BY_KAIROS, "debug", "disable", "tls-san"]),
        st.none() | st.booleans() | TRICKY | st.lists(TRICKY, max_size=2),
        min_size=1,
    ),
    st.sampled_from([None, '"', "'", "|", ">"]),
)
def test_any_configuration_keeps_exactly_its_other_keys(document, style):
    edited = without_keys("file", yaml.safe_dump(document, default_style=style, width=20, sort_keys=False))
    assert (load_yaml(edited) or {}) == {key: value for key, value in document.items() if key not in SET_BY_KAIROS}
    assert without_keys("file", edited) == edited
