"""The fields of a finding that programs read, on this machine and from others."""

from copy import deepcopy
from dataclasses import replace

import pytest

from kairos_core.model import Command, Finding, Remedy, Severity
from kairos_sdk.findings import MAX_COMMANDS, MAX_SUBJECT, details_of, read_details, with_details

REMEDY = Remedy(Remedy("see ", Command("kairos doctor")), ", or else: ", Command("kairos restore"))
FINDING = Finding("master", Severity.WRONG, "it is gone", REMEDY, code="master-gone", subject="node-1")


def test_a_remedy_gives_its_finding_plain_text_and_the_commands() -> None:
    assert (type(FINDING.remedy), FINDING.remedy) == (str, "see kairos doctor, or else: kairos restore")
    assert FINDING.commands == ("kairos doctor", "kairos restore")
    assert Finding("disk", Severity.NOTE, "full", Command("")).commands == ()


def test_the_commands_survive_a_copy_and_a_longer_remedy() -> None:
    assert deepcopy(REMEDY).commands == replace(FINDING, message="other").commands == FINDING.commands
    longer = replace(FINDING, remedy=Remedy(Remedy.of(FINDING), "; then ", Command("reboot")))
    assert longer.commands == (*FINDING.commands, "reboot")


def test_another_machine_reads_the_same_details() -> None:
    details = read_details(details_of(FINDING), FINDING.remedy)
    assert Finding(FINDING.check, FINDING.verdict, FINDING.message, FINDING.remedy, **details) == FINDING


@pytest.mark.parametrize("reported", [None, {}, "text", {"code": 7, "subject": [], "commands": "kairos doctor"}])
def test_without_valid_details_the_defaults_count(reported: object) -> None:
    details = read_details(reported, FINDING.remedy, code="usual", subject="shop/db")
    assert details == {"code": "usual", "subject": "shop/db", "commands": ()}


def test_hostile_details_are_bounded_and_add_no_hidden_command() -> None:
    commands = ["rm -rf /", "", 7, "ls\nreboot", "ls", "ls"]
    hostile = {"code": "a\nb", "subject": "\x1b" * 10_000, "commands": commands}
    assert read_details(hostile, "ls\nreboot") == {"code": "", "subject": "?" * MAX_SUBJECT, "commands": ("ls",)}
    numbers = [str(each) for each in range(1000)]
    assert len(read_details({"commands": numbers}, " ".join(numbers))["commands"]) == MAX_COMMANDS


@pytest.mark.parametrize(("details", "paired"), [(None, [None, None]), ([1], [1, None]), ([1, 2, 3], [1, 2])])
def test_every_row_is_read_whatever_the_length_of_its_details(details: object, paired: list[object]) -> None:
    assert list(with_details("ab", details)) == list(zip("ab", paired, strict=True))
