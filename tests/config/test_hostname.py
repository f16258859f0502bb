"""Host names from templates."""

import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kairos_core.config import parse_config
from kairos_core.config.hostname import render_hostname
from kairos_core.errors import ConfigError

MACHINE_ID = "4C4c4544001234567890abcdef012345"


def render(template: str) -> str:
    return render_hostname(template, MACHINE_ID, lambda length: "r4nd0m"[:length].ljust(length, "x"))


@pytest.mark.parametrize(
    ("template", "name"),
    [
        ("edge", "edge"),
        ("edge-1.example.org", "edge-1.example.org"),
        ("kubevip-{{ trunc 4 .MachineID }}", "kubevip-4C4c"),
        ("kairos-{{trunc 4 .MachineID}}", "kairos-4C4c"),
        ("{{ .MachineID }}", MACHINE_ID),
        ("n{{ trunc -4 .MachineID }}", "n2345"),
        ("n-{{ trunc 6 .Random }}", "n-r4nd0m"),
        ("{{ .Random }}", "r4nd0m" + "x" * 26),
        ("n-{{ .MachineID | trunc 4 | lower }}", "n-4c4c"),
        ("n-{{- upper .Random | trunc 3 -}}", "n-R4N"),
        ('{{ trimPrefix "4C" .MachineID | trunc 4 }}', "4c45"),
        ('{{ .MachineID | trimSuffix "345" | trunc -3 }}', "012"),
        ("{{ trunc 2 .MachineID }}-{{ trunc 2 .Random }}", "4C-r4"),
        ('{{ "a" | upper }}b', "Ab"),
        ('{{ "a|b" | trimPrefix "a|" }}', "b"),
        ("{{ .UUID }}", "5274f3d7-bc65-8dc5-ae98-731a8b3f5d05"),  # must never change: a new name is a new node
        ("n-{{ .ProtectedID | trunc 6 }}", "n-3f1acd"),
        ("{{ substr 0 4 .MachineID }}", "4C4c"),
        ("{{ lower (trunc 4 .MachineID) }}", "4c4c"),
        ('{{ printf "edge-%s-%.3s" "a" .MachineID }}', "edge-a-4C4"),
        ('{{ printf "n%03d%%" 7 | replace "%" "" }}', "n007"),
        ('{{ replace "4" "x" .MachineID | trunc 5 | lower }}', "xcxcx"),
        ('{{ .UUID | splitList "-" | first }}', "5274f3d7"),
        ('{{ join "." (splitList "-" "a-b") }}', "a.b"),
        ('{{ default "edge" "" }}', "edge"),
        ("{{ sha256sum .MachineID | trunc 5 }}", "66186"),
        ('{{ "MyEdge_Node" | kebabcase }}', "my-edge-node"),
        ("{{ `raw` }}", "raw"),
        ("n{{ randNumeric 3 }}{{ randNumeric 3 }}", "n790790"),
    ],
)  # fmt: skip
def test_a_host_name_template_is_rendered(template: str, name: str) -> None:
    assert render(template) == name


def test_repeated_random_placeholders_in_a_host_name_get_the_same_value() -> None:
    letters = iter("ab")
    assert render_hostname("{{ trunc 2 .Random }}-{{ trunc 2 .Random }}", "", lambda n: next(letters) * n) == "aa-aa"


def test_no_random_value_is_generated_if_the_template_does_not_use_it() -> None:
    def never(length: int) -> str:
        raise AssertionError

    assert render_hostname("a", "", never) == "a"


@pytest.mark.parametrize(
    "template",
    ["{{ foo }}", "{{ .Hostname }}", "{{ trunc .MachineID }}", "{{ trunc x .MachineID }}", "{{ trunc 4 }}",
     "{{ }}", "{{ | }}", "{{ .MachineID | }}", "{{ trunc 4 .Nope }}", "{{ upper .Nope }}", '{{ trimPrefix .No "a" }}',
     "{{ trunc 99999 .MachineID }}", '{{ "a }}', '{{ .MachineID " }}', "{{ if .MachineID }}x{{ end }}",
     "{{ (.MachineID }}", "{{ .MachineID) }}", "{{ repeat 999 .MachineID }}", '{{ splitList "-" "a" }}', "{{ env }}",
     "{{ " + "(" * 400 + "1" + ")" * 400 + " }}", '{{ printf "%s" }}', '{{ printf "a" 1 }}', "{{ first .UUID }}"],
)  # fmt: skip
def test_the_error_for_an_unsupported_template_lists_the_supported_features(template: str) -> None:
    with pytest.raises(ConfigError, match=r"is not supported\. Supported: \{\{ \.MachineID \}\} and"):
        render(template)


@pytest.mark.parametrize("template", ["a{{ .MachineID", "a}}", "{{{{ .MachineID }}", "{{ .MachineID }}}}"])
def test_a_host_name_template_with_unclosed_braces_is_rejected(template: str) -> None:
    with pytest.raises(ConfigError):
        render(template)


@pytest.mark.parametrize(
    ("template", "why"),
    [
        ("", "is empty"),
        ("{{" * 50_000 + "}}" * 50_000, "has 200000 characters, more than 1000"),
        ("{{ trunc 0 .MachineID }}", "is empty"),
        ("a_b", "'a_b' must be 1 to 63"),
        ("-a", "'-a' must be"),
        ("a-", "'a-' must be"),
        ("a..b", "'' must be"),
        ("a b", "must be"),
        ("ä", "must be"),
        ("a" * 64, "must be 1 to 63"),
        ("{{ .MachineID }}{{ .MachineID }}x", "has 65 characters, more than 64"),
        ("a\n", "must be"),
    ],
)
def test_a_template_must_render_to_a_valid_host_name(template: str, why: str) -> None:
    with pytest.raises(ConfigError, match=why):
        render(template)


@given(st.text('{}.|- "trunc4upperMachineIDRandom\n', max_size=60) | st.text(max_size=60))
def test_rendering_an_arbitrary_template_raises_only_config_errors(template: str) -> None:
    try:
        name = render(template)
    except ConfigError:
        return
    assert 0 < len(name) <= 64
    assert name.isascii()


@pytest.mark.parametrize("template", ["{{ .MachineID }}", "{{", "}}", "{{ }}", "{{ ( ", "{{-", '{{ "', "{"])
def test_a_template_with_many_braces_is_rejected_quickly(template: str) -> None:
    began = time.process_time()
    for text in (template * 50_000, template * (1000 // len(template))):
        with pytest.raises(ConfigError):
            render_hostname(text, "0" * 32, lambda length: "r" * length)
        with pytest.raises(ConfigError):
            parse_config([("test", f"hostname: {text}\n")])
        with pytest.raises(ConfigError):
            parse_config([("test", f"hostname: '{text}'\n")])
    assert time.process_time() - began < 20, "CPU seconds; 0.1 is typical"
