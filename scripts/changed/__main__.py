"""Run the tests that a change can affect. Other arguments are those of `./run test`."""

from __future__ import annotations

import argparse
import gc
import io
import os
import sys
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import NoReturn

from timings import Cost, read_table, total

from changed import work_tree
from changed.graph import Graph, file_of
from changed.only import is_selected
from changed.selection import Group, affects_everything, select
from changed.sources import Source, is_in_tests, read_sources

TIMES = Path("build/test-times.csv")
SELECTED = Path("build/changed-tests.txt")

NAMED = 3
"""The number of changed files that a line names."""


def read_graph(root: Path) -> Graph:
    """Read the tests and the test kit. Raises GitError, OSError, SyntaxError, ValueError."""
    sources: dict[str, Source] = {}
    for path in work_tree.all_files(root):
        if path.endswith(".py") and (is_in_tests(path) or path.startswith("testing/")):
            sources |= read_sources(path, (root / path).read_bytes())
    return Graph(sources)


def count(number: int, noun: str) -> str:
    """Return a number with its noun."""
    return f"{number:,} {noun}" if number == 1 else f"{number:,} {noun}s"


def some_of(paths: Sequence[str]) -> str:
    """Return the first few paths, and the number of the others."""
    named = ", ".join(paths[:NAMED])
    return f"{named} and {len(paths) - NAMED} more" if len(paths) > NAMED else named


def recorded_time(tests: Collection[str], table: Mapping[str, Cost]) -> str:
    """Return a line with the share of the selected tests in the recorded times."""
    whole = total(table.values())
    if not whole.cpu or not whole.wall:
        return "recorded time: none yet; .ci/run records it"
    costs = [cost for test, cost in table.items() if is_selected(test, tests)]
    part = total(costs)
    return (
        f"recorded time: {part.cpu:.0f} s of CPU ({part.cpu / whole.cpu:.0%}), "
        f"{part.wall:.0f} s of wall time ({part.wall / whole.wall:.0%}), "
        f"longest test {max((cost.wall for cost in costs), default=0):.0f} s; {len(costs):,} of {len(table):,} tests"
    )


def print_groups(groups: Sequence[Group], *, in_full: bool) -> None:
    """Print each reason, with the number of tests that it adds or with their names."""
    for group in groups:
        functions = [test for test in group.tests if "::" in test]
        files = {file_of(test) for test in group.tests}
        print(f"  {count(len(functions), 'test function')} in {count(len(files), 'file')}: {group.reason}")
        if in_full:
            for test in sorted(group.tests):
                if "::" not in test or file_of(test) not in group.tests:
                    print(f"    {test}")


def find_changes(root: Path, options: argparse.Namespace) -> list[str]:
    """Return the changed files, and print them. Raises GitError."""
    if options.assume:
        changed = sorted({os.path.relpath(path, root) for path in options.assume})
        print(f"assuming a change to {some_of(changed)}")
        return changed
    branch, commit = work_tree.merge_base(root, options.since)
    changed = work_tree.changed_files(root, commit)
    if changed:
        print(f"changed since {branch} ({commit[:8]}): {some_of(changed)}")
    else:
        print(f"nothing has changed since {branch} ({commit[:8]}). For the last commit, add: --since HEAD~1")
    return changed


def choose(root: Path, changed: Sequence[str], *, in_full: bool) -> set[str] | None:
    """Return the tests that the files can affect, or None for all. Print the reasons."""
    if broad := [path for path in changed if affects_everything(path)]:
        print(f"  all tests: {some_of(broad)} can affect any of them")
        return None
    try:
        graph = read_graph(root)
    except (OSError, SyntaxError, ValueError) as error:
        print(f"  all tests: cannot read a file: {error}")
        return None
    groups = select(graph, changed, has_deleted=any(not (root / path).exists() for path in changed))
    print_groups(groups, in_full=in_full)
    tests = {test for group in groups for test in group.tests}
    print(recorded_time(tests, read_table(root / TIMES)))
    print("This selection is an estimate. .ci/run still decides.")
    return tests


def run_tests(tests: set[str] | None, arguments: Sequence[str]) -> NoReturn:
    """Replace this process with `./run test`, for the given tests or for all."""
    command = ["./run", "test", *arguments]
    if tests is None:
        command.append("--only=")  # no list; without the option, ./run would run only the quick tests
    else:
        SELECTED.parent.mkdir(exist_ok=True)
        SELECTED.write_bytes(os.fsencode("".join(f"{test}\n" for test in sorted(tests))))
        command.append(f"--only={SELECTED}")
    sys.stdout.flush()
    os.execv(command[0], command)


def main() -> int:
    """Select tests in the clone that is the current directory, and run them."""
    parser = argparse.ArgumentParser("./run test changed", description=__doc__, allow_abbrev=False)
    base = parser.add_mutually_exclusive_group()
    base.add_argument("--since", metavar="REF", help="compare with this (default: the upstream branch, or main)")
    base.add_argument("--assume", metavar="FILE", action="append", help="select as if only this file had changed")
    parser.add_argument("--list", action="store_true", help="print the selected tests, and run none")
    options, arguments = parser.parse_known_args()
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # a file's name may have any bytes
    gc.disable()  # syntax trees have millions of objects, and no cycles
    root = Path.cwd()
    try:
        changed = find_changes(root, options)
        if not changed:
            return 0
        tests = choose(root, changed, in_full=options.list)
    except work_tree.GitError as error:
        print(f"cannot tell what has changed: {error}. Name a commit with --since, or use .ci/run.", file=sys.stderr)
        return 2
    if not options.list:
        run_tests(tests, arguments)
    return 0


if __name__ == "__main__":
    sys.exit(main())
