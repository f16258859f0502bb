"""YAML that Kairos reads and writes again means the same to the program that reads it last."""

from __future__ import annotations

import random

import pytest
import yaml

from kairos_core.yaml.go_scalars import go_scalar
from kairos_core.yaml.verbatim import as_go_reads, dump_line, dump_yaml, load_verbatim

GO_VALUES = {
    "012345": 5349,
    "007": 7,
    "0o17": 15,
    "089": 89.0,
    "0x1F": 31,
    "0X1f": 31,
    "0b11": 3,
    "1_000": 1000,
    "-_1": -1,
    "1.10": 1.1,
    "1e3": 1000.0,
    "12e34": 12e34,
    ".5": 0.5,
    "5.": 5.0,
    ".inf": float("inf"),
    "1" * 25: float("1" * 25),
    "yes": True,
    "NO": False,
    "on": True,
    "Off": False,
    "y": True,
    "N": False,
    "True": True,
    "~": None,
    **{word: word for word in ("12:30", "1:2:3.5", "2024-01-02", "2024-13-45", "1e999", "0x_", "=", "1.2.3", "yEs")},
}
"""Unquoted words, and the values that go-yaml v2 has returned for them."""


def random_word(rng: random.Random) -> str:
    """Return an unquoted word that is, or almost is, a number or a date."""
    parts = ("0", "0", "1", "7", "9", "12", "2024-", "_", ".", "e", "E", "x", "o", "b", ":", "-", "+")
    return rng.choice(("", "", "-", "+", ".")) + "".join(rng.choices(parts, k=rng.randrange(4))) + rng.choice("0189")


def scalars_of(text: str) -> list[tuple[str, bool]]:
    """Return the text of each scalar, and whether it has quotes."""
    return [(each.value, bool(each.style)) for each in yaml.parse(text) if isinstance(each, yaml.ScalarEvent)]


@pytest.mark.parametrize(("word", "value"), GO_VALUES.items())
def test_a_word_has_the_value_that_go_gives_it(word: str, value: object) -> None:
    found = as_go_reads(load_verbatim(f"key: {word}"))["key"]
    assert (type(found), found) == (type(value), value)


def test_random_words_keep_their_spelling_as_keys_and_values_with_or_without_quotes() -> None:
    rng = random.Random(1)
    for word in [*GO_VALUES, *(random_word(rng) for _ in range(400))]:
        if go_scalar(word) is None:
            continue
        typed = f"plain: {word}\nkey:\n  {word}: x\nlist:\n- {word}\n"
        assert dump_yaml(load_verbatim(typed)) == typed
        for text in (f'"{word}"', f"'{word}'", f"!!str {word}", f"|-\n  {word}"):
            [_, (written, has_quotes)] = scalars_of(dump_yaml(load_verbatim(f"key: {text}")))
            assert written == word
            assert has_quotes or go_scalar(word) == yaml.safe_load(word) == word


@pytest.mark.parametrize(
    ("typed", "written"),
    [
        ("a: {b: 012, c: [12:30, NO]}", "a:\n  b: 012\n  c:\n  - 12:30\n  - NO\n"),
        ("{a: , b: ~, c: !!null '', d: '~', e: ''}", "a: null\nb: null\nc: null\nd: '~'\ne: ''\n"),
        ("a: &x 1.10\nb: *x\nc: &x 007\nd: *x", "a: 1.10\nb: 1.10\nc: 007\nd: 007\n"),
        ("a: {b: 01, <<: [{b: 02, c: 03}, {c: 04, d: 05}]}", "a:\n  b: 01\n  c: 03\n  d: 05\n"),
        ("'<<': 1", "'<<': 1\n"),
        ("a: !!binary aGk=\nb: !own 007\nc: !!float 1", 'a: !!binary "aGk="\nb: !own "007"\nc: !!float "1"\n'),
        ("a: '2001-1-2'\nb: 2001-01-02 03:04:05", "a: '2001-1-2'\nb: 2001-01-02 03:04:05\n"),
        ("#cloud-config\n---\na: 1\n---\n", "a: 1\n"),
    ],
)
def test_nulls_aliases_merge_keys_and_tags_keep_their_meaning(typed: str, written: str) -> None:
    assert dump_yaml(load_verbatim(typed)) == written


def test_an_edit_does_not_reach_the_other_uses_of_an_anchor() -> None:
    document = load_verbatim("a: &x {list: [1]}\nb: *x\nc: {<<: *x}")
    document["b"]["list"].append("b")
    document["c"]["list"].append("c")
    assert [each["list"] for each in document.values()] == [["1"], ["1", "b"], ["1", "c"]]


BOMB = "a0: &a0 x\n" + "".join(f"a{n + 1}: &a{n + 1} [{f'*a{n}, ' * 9}]\n" for n in range(20))


@pytest.mark.parametrize(
    "text",
    ["a: &x [*x]", "a: *x", "[a]: b", "<<: 1", "a: 1\n---\nb: 2", "a: [", "[" * 2000 + "]" * 2000, BOMB],
    ids=["loop", "no anchor", "list as key", "merge", "two documents", "syntax", "deep", "bomb"],
)
def test_what_cannot_be_kept_is_refused(text: str) -> None:
    with pytest.raises(yaml.YAMLError):
        load_verbatim(text)


def test_any_text_survives_both_writers() -> None:
    rng = random.Random(2)
    for _ in range(300):
        text = "".join(rng.choices("a1 \t\n\r\0\x7f\x85\x9f\xa0\u2028\ufeff\uffffé🙂\"'\\#:-{", k=rng.randrange(6)))
        assert load_verbatim(dump_line({text: [text]})) == load_verbatim(dump_yaml({text: [text]})) == {text: [text]}
        assert dump_line(text).splitlines() == [dump_line(text)]
