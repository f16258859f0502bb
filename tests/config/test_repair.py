"""Files damaged by a document editor, a chat tool, a web page or a terminal are repaired."""

import time
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kairos_core.config import Config, parse_config
from kairos_core.errors import ConfigError
from kairos_core.yaml.loader import read_document
from kairos_core.yaml.repair import repair


def clean(token: str) -> str:
    return f"""#cloud-config
hostname: "edge-{{{{ trunc 4 .MachineID }}}}"
p2p:
  network_token: "{token}"
  role: worker
k3s:
  args:
  - --disable=traefik
write_files:
- path: /etc/motd
  content: |
    “Hello”\u00a0– says
    \u00a0\u00a0```
    key:\u00a0value
"""


def read(text: str) -> Config:
    return parse_config([("a.yaml", text)])


def meant(text: str) -> Config:
    """Return the parsed configuration without its warnings."""
    return replace(read(text), warnings=())


CHANGES = {
    "no-break indent": ("\n  ", "\n\u00a0\u00a0"),
    "mixed indent": ("\n  ", "\n \u00a0"),
    "ideographic and thin spaces": ("\n  ", "\n\u3000\u2009"),
    "zero-width space at the start": ("\n  role", "\n  \u200brole"),
    "a byte-order mark between files": ("\np2p", "\n\ufeffp2p"),
    "no-break space after keys": (": ", ":\u00a0"),
    "a French space before colons": ("role: ", "role\u00a0: "),
    "a full-width colon": ("role: ", "role："),
    "a tab after keys": (": ", ":\t"),
    "a tab after the hyphen": ("- --", "-\t--"),
    "a tab on an empty line": ("\nk3s", "\n\t\nk3s"),
    "a tab before a comment": ("\nk3s", "\n\t# more\nk3s"),
    "no-break space at the end": ("role: worker", "role: worker\u00a0"),
    "no-break space before a comment": ("role: worker", "role: worker\u00a0# forced"),
    "a typographic hyphen in a list": ("- --", "– --"),
    "one long dash": ("--disable", "—disable"),
    "two short ones": ("--disable", "––disable"),
    "fences": ("#cloud-config", "```yaml\n#cloud-config"),
    "a command of a shell": ("#cloud-config", "$ cat <<EOF > /oem/90.yaml\n#cloud-config"),
    "the end of a command of a shell": ("    key:\u00a0value\n", "    key:\u00a0value\nEOF\n"),
    "no space behind a colon": ("role: worker", "role:worker"),
    "escapes of a web page": ("\n  ", "\n&nbsp;&nbsp;"),
    "escaped quotes": ("role: worker", "role: &quot;worker&quot;"),
    "prose around a code block": ("#cloud-config", "Here it is:\n```yaml\n#cloud-config"),
    "an escaped underscore": ("network_token", "network\\_token"),
    "a document that never begins": ("    key:\u00a0value\n", "    key:\u00a0value\n---\n"),
    "a hyphen that does not break": ("k3s:", "k3s‑agent: {}\nk3s:"),
    "CRLF": ("\n", "\r\n"),
    "CR": ("\n", "\r"),
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_file_with_repairable_damage_gives_the_same_configuration_as_a_clean_one(token: str, change: str) -> None:
    text = clean(token)
    assert meant(text.replace(*CHANGES[change])) == meant(text)


@pytest.mark.parametrize("quotes", ["“”", "„“", "””", "«»", '"”', '“"', "‘’", "'’"])
def test_typographic_quotes_around_a_value_are_removed_with_a_warning(token: str, quotes: str) -> None:
    text = clean(token)
    changed = text.replace(f'"{token}"', f"{quotes[0]}{token}{quotes[1]}")
    assert meant(changed) == meant(text)
    (warning,) = read(changed).warnings
    assert warning.startswith("a.yaml, line 4: ")
    assert "typographic quotes" in warning


@pytest.mark.parametrize("name", ["{{ trunc 4 .MachineID }}", "{{ trunc 4 .MachineID }}-edge  # short"])
def test_an_unquoted_template_is_read_with_a_warning(token: str, name: str) -> None:
    config = read(clean(token).replace('"edge-{{ trunc 4 .MachineID }}"', name))
    assert config.hostname == name.partition("  #")[0]
    assert config.warnings[0].startswith("a.yaml, line 2: a value that begins with {{ must be quoted. Fix the file")


@pytest.mark.parametrize(
    "layout",
    [
        "p2p:\n  role: worker\n  network_token: {a}\n{b}\n{c}\n",
        "p2p:\n  role: worker\n  network_token:\n{a}{b}\n{c}\n",
        "p2p:\n  role: worker\n  network_token: |\n{a}\n{b}\n{c}\n",
        'p2p:\n  role: worker\n  network_token: "{a}\n{b}\n{c}"\n',
        "p2p:\n  role: worker\n  network_token: “{a}\n{b}\n{c}”\n",
        "p2p:\n  role: worker\n  network_token: {a}\\\n{b}\\\n{c}\n",
        "p2p:\n  role: worker\n  network_token: >-\n    {a}\n    {b}\n    {c}\n",
        "p2p:\n  role: worker\n  network_token: {a}\n{b}\n{c}\nEOF\n",
        "p2p:\n  role: worker\nnetwork_token: {a}{b}{c}\n",
        "p2p:\nrole: worker\nnetwork_token: {a}{b}{c}\n",
        "network_token: {a}{b}{c}\np2p:\n  role: worker\n",
    ],
)
def test_an_unindented_or_line_wrapped_token_is_read_correctly(token: str, layout: str) -> None:
    text = layout.format(a=token[:200], b=token[200:400], c=token[400:])
    assert meant(text).p2p == meant(f"p2p: {{role: worker, network_token: {token}}}").p2p


def test_text_around_a_pasted_code_block_is_ignored(token: str) -> None:
    text = f"Sure! Save this:\n\n```yaml\n{clean(token)}```\n\nNote: then run `kairos start`.\n"
    assert meant(text) == meant(clean(token))
    assert read(text).warnings[0].startswith("a.yaml, line 3 and 1 more: found a Markdown code fence")


def test_a_shell_here_document_around_the_file_is_removed(token: str) -> None:
    text = clean(token)
    assert meant(f"sudo tee /oem/a.yaml <<'END'\n{text}END\n") == meant(text)
    assert meant(f"cat <<EOF | ssh edge \\\n  --config - \\\n  --set {{{{< x >}}}}\n{text}EOF\n") == meant(text)


def test_a_typographic_hyphen_in_a_key_is_repaired_with_a_warning(token: str) -> None:
    config = read("k3s‑agent:\n  args: [--debug]")
    assert config.k3s_agent.args == ("--debug",)
    assert config.warnings[0].startswith("a.yaml, line 1: k3s-agent: the key has a typographic dash")


def test_tab_indentation_gives_an_error_that_mentions_the_tab(token: str) -> None:
    with pytest.raises(ConfigError, match=r"^a\.yaml, line 4: the line is indented with a tab"):
        read(clean(token).replace("  network", "\tnetwork"))


def test_an_unclosed_quote_is_reported_at_its_opening_line(token: str) -> None:
    with pytest.raises(ConfigError, match=r"^a\.yaml, line 4: a quote opens here and is never closed\."):
        read(clean(token).replace(f'{token}"', token).replace('"edge-{{ trunc 4 .MachineID }}"', "a"))


def test_repair_does_not_change_the_content_of_block_scalars(token: str) -> None:
    text = clean(token).replace("  role", "\u00a0\u00a0role").replace("--disable", "\t--disable")
    (file,) = read_document("a.yaml", text).root.plain()["write_files"]
    assert file["content"] == "“Hello”\u00a0– says\n\u00a0\u00a0```\nkey:\u00a0value\n"


@pytest.mark.parametrize(
    "text",
    [
        "a: Straße\u00a05",
        "a: “x” and “y”",
        'a: "\u00a0b"',
        "a: it’s – well",
        "a: |\n  b:\u00a0c\n  ```\n",
        "a: “it’s”, he said",
        "a: b # “c”\u00a0",
        "a: ‘’90s’",
        "ä: ö",
        "a: Platz\u00a0#5",
        "a:\n- – b",
        "a: – b",
        "a: b:\u00a0c",
    ],
)
def test_valid_yaml_with_unusual_characters_is_not_changed(text: str) -> None:
    import yaml

    document = read_document("a", text)
    assert (document.root.plain(), document.warnings) == (yaml.safe_load(text), ())


def test_the_error_for_an_unrepairable_file_contains_no_secret(token: str) -> None:
    text = clean(token).replace("\n  ", "\n\u00a0\u00a0").replace("role: worker", "role: [worker")
    with pytest.raises(ConfigError, match="is not YAML") as caught:
        read(text)
    assert token[:40] not in str(caught.value)


def test_control_characters_in_file_names_and_keys_are_escaped_in_errors() -> None:
    with pytest.raises(ConfigError) as caught:
        parse_config(
            [("\x1b[2J.yaml", "p2p: [1\n"), ("\x1b[3J.yaml", "a: \x1b[2J"), ("\x9b.yaml", "p2p: {\u202ea: 1}")]
        )
    assert str(caught.value).replace("\n", "").isprintable()


@given(st.text("ab:-[]{}|>'\"“”–\u00a0\u200b #\n\t`=", max_size=200))
def test_repairing_a_config_file_keeps_its_number_of_lines(text: str) -> None:
    once = repair(text).text
    assert once.count("\n") == text.count("\n")


@pytest.mark.parametrize(
    "unit",
    [
        "\u00a0",
        "\u00a0#",
        "–",
        "- ",
        " ",
        "a: |\n",
        "network_token:\n",
        "“",
        "`",
        "{{",
        "a:\u00a0b\n",
        ": ",
        "\\",
        "A\n",
    ],
)
def test_repairing_a_config_file_takes_linear_time(unit: str) -> None:
    lines = min(300_000 // len(unit), 19_000 if "\n" in unit else 300_000)
    start = time.process_time()
    repair("network_token: " + unit * lines)
    assert time.process_time() - start < 5
