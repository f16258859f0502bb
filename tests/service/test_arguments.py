"""Parsing and merging of command-line arguments. Each engine tests its own flags."""

from __future__ import annotations

import pytest

from kairos_sdk.service.arguments import Argument, CommandLine, argument_value


def _split(word: str) -> tuple[str, str, str]:
    return word.lstrip("-").partition("=")


STRICT = CommandLine(frozenset(("debug",)), frozenset(("label",)), _split)
WARY = CommandLine(frozenset(("debug",)), frozenset(("label",)), _split, no_value=("--",))


@pytest.mark.parametrize("command_line", [STRICT, WARY])
@pytest.mark.parametrize(
    ("items", "expected"),
    [
        (["--name=a"], [Argument("name", "a")]),
        (["--name a", "--name", "b"], [Argument("name", "a"), Argument("name", "b")]),
        (["--name 'a b'"], [Argument("name", "a b")]),
        (["--debug a"], [Argument("debug"), Argument("", "a")]),
        (["--debug=false"], [Argument("debug", "false")]),
        (["--name="], [Argument("name", "")]),
        (["--name"], [Argument("name")]),
        (["--name -1"], [Argument("name", "-1")]),
        (["a - --"], [Argument("", "a"), Argument("", "-"), Argument("", "--")]),
        ([], []),
    ],
)
def test_a_flag_may_have_an_inline_value_a_separate_value_or_none(
    command_line: CommandLine, items: list[str], expected: list[Argument]
) -> None:
    assert command_line.parse(items) == tuple(expected)


def test_a_flag_value_may_start_with_dashes_only_if_the_parser_allows_it() -> None:
    assert STRICT.parse(["--name --other"]) == (Argument("name", "--other"),)
    assert WARY.parse(["--name --other"]) == (Argument("name"), Argument("other"))


def test_an_unclosed_quote_is_refused() -> None:
    with pytest.raises(ValueError, match="closing quotation"):
        STRICT.parse(["--name='a"])


def test_user_flags_replace_the_defaults_but_list_flags_accumulate() -> None:
    ours = STRICT.parse(["--name=a", "--label=x", "--debug"])
    theirs = STRICT.parse(["--label=y", "--label=x", "--name=b"])
    assert [str(argument) for argument in STRICT.merge(ours, theirs)] == [
        "--label=x",
        "--debug",
        "--label=y",
        "--name=b",
    ]


def test_arguments_are_formatted_as_long_flags_short_flags_or_positionals() -> None:
    arguments = [Argument("name", "a"), Argument("debug"), Argument("v", "3"), Argument("x"), Argument("", "word")]
    assert [str(argument) for argument in arguments] == ["--name=a", "--debug", "-v=3", "-x", "word"]


def test_the_last_value_of_a_repeated_flag_wins() -> None:
    arguments = ["run", "--name=a", "--names=c", "--name=b=c"]
    assert argument_value(arguments, "name") == "b=c"
    assert argument_value(arguments, "nothing") is None
