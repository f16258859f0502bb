"""Every problem that Kairos reports has a documented code, and marks the commands in its remedy."""

import ast
import re
import runpy
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
SOURCES = [*ROOT.glob("kairos_*/**/*.py"), *ROOT.glob("plugins/*/kairos_*/**/*.py")]
PAGE = ROOT / "docs/reference/findings.md"
REMEDY_ARGUMENT = {"Finding": 3, "Problem": 1, "Remedy": 0}
UNMARKED_COMMAND = re.compile(r"(?:^|: |[Rr]un `?)(?:kairos|kubectl|systemctl|journalctl|timedatectl|ip) [a-z-]")


@cache
def modules() -> dict[str, ast.Module]:
    """Return the modules that report problems, by their path."""
    texts = {str(path.relative_to(ROOT)): path.read_text() for path in SOURCES}
    return {name: ast.parse(text) for name, text in texts.items() if re.search(r"\b(Finding|Problem|Remedy)\b", text)}


def calls() -> Iterator[tuple[str, str, ast.Call]]:
    """Yield the place, the function's name and the node of each call."""
    for name, tree in modules().items():
        for node in ast.walk(tree):
            if isinstance(node, ast.Call):
                yield f"{name}:{node.lineno}", getattr(node.func, "id", ""), node


def documented() -> list[str]:
    return re.findall(r"^\| `([a-z0-9-]+)` \|", PAGE.read_text().partition("\n## Codes")[2], re.MULTILINE)


def texts_outside_commands(node: ast.AST) -> Iterator[str]:
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value
    elif not (isinstance(node, ast.Call) and getattr(node.func, "id", "") == "Command"):
        for child in ast.iter_child_nodes(node):
            yield from texts_outside_commands(child)


def remedies() -> Iterator[tuple[str, ast.AST]]:
    """Yield the place and the expression of each remedy that is an argument, or a variable called `remedy`."""
    for place, function, call in calls():
        if function in REMEDY_ARGUMENT:
            yield from ((place, each) for each in call.args[REMEDY_ARGUMENT[function] :])
    for name, tree in modules().items():
        for node in ast.walk(tree):
            if isinstance(node, ast.Assign) and getattr(node.targets[0], "id", "") == "remedy":
                yield f"{name}:{node.lineno}", node.value


def test_every_finding_that_is_not_ok_has_a_code() -> None:
    problems = [
        (place, {each.arg for each in call.keywords})
        for place, function, call in calls()
        if function == "Finding" and len(call.args) > 1 and ast.unparse(call.args[1]) != "Severity.OK"
    ]
    assert len(problems) > 100
    assert [place for place, keywords in problems if not keywords & {"code", "kind", None}] == []  # None: **details


def test_the_manual_lists_each_code_once() -> None:
    values = (each.value for _, _, call in calls() for each in call.keywords if each.arg == "code")
    used = {value.value for value in values if isinstance(value, ast.Constant) and isinstance(value.value, str)}
    assert used - {"", *documented()} == set(), f"add these codes to {PAGE.name}"
    assert len(documented()) == len(set(documented()))


def test_the_manual_has_a_row_for_each_kind_and_gets_its_delay() -> None:
    hook = runpy.run_path(str(ROOT / "scripts/finding_kinds.py"))
    page = hook["with_kinds"](PAGE.read_text(), hook["declared_kinds"]())
    assert "cannot take a backup. A notification is sent after 10 min, even for a note |" in page
    with pytest.raises(ValueError, match="0 rows for the kind fan-stopped"):
        hook["with_kinds"](page, {"fan-stopped": {}})


def test_no_documented_code_has_disappeared() -> None:
    source = "".join(path.read_text() for path in SOURCES)
    assert [code for code in documented() if f'"{code}"' not in source] == []


def test_the_commands_in_a_remedy_are_marked_as_commands() -> None:
    unmarked = {
        place for place, remedy in remedies() if any(map(UNMARKED_COMMAND.search, texts_outside_commands(remedy)))
    }
    assert unmarked == set(), 'write Remedy("advice: ", Command("kairos ..."))'
