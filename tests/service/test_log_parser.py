"""Extraction of errors from an example log in the format of k3s and k0s, with some additional line formats."""

from __future__ import annotations

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kairos_core import EngineState, EngineStatus
from kairos_sdk.service.log_parser import MAX_SHOWN_MESSAGE, LogError, LogParser, is_same_message

JOURNAL = LogParser(
    program="example",
    start=re.compile("example begins"),
    is_up=re.compile("example is up"),
    lines={"fatal": re.compile(r"panic: (.*)"), "error": re.compile(r"oops: (.*)")},
    hopeless={"wrong token": "give it the right one"},
    join_token=re.compile(r"(?<=EX)[0-9a-f]{8,}"),
)


def _line(level: str, message: str) -> str:
    return f'time="2026-11-20T15:33:52Z" level={level} msg="{message}" component=example'


START = _line("info", "example begins")
ERROR = _line("error", "connection refused")
HOPELESS = _line("info", "trying again: wrong token")


@pytest.mark.parametrize(
    "log",
    [
        "",
        START,
        f"{START}\n{_line('warning', 'not so bad')}",
        f"{HOPELESS}\n{START}",
        f"{HOPELESS}\n--- Kairos starts example ---",
        f"{START}\n{HOPELESS}\n{_line('info', 'example is up')}",
    ],
)
def test_warnings_and_errors_before_the_last_start_or_recovery_are_ignored(log: str) -> None:
    assert JOURNAL.last_complaint(log) is None


def test_without_a_known_recovery_message_a_log_error_is_reported_until_restart() -> None:
    program = LogParser(program="example", start=JOURNAL.start, hopeless={}, join_token=JOURNAL.join_token)
    log = f"{START}\n{ERROR}\n{_line('info', 'example is up')}"
    assert program.last_complaint(log) == LogError("example says: connection refused", is_hopeless=False)
    assert program.last_complaint(f"{log}\n{START}") is None


def test_a_permanent_failure_is_reported_with_advice_at_any_log_level() -> None:
    assert JOURNAL.last_complaint(f"{START}\n{HOPELESS}") == LogError(
        "give it the right one (example says: trying again: wrong token)", is_hopeless=True
    )


@pytest.mark.parametrize(
    ("lines", "told"),
    [
        ([_line("error", "one"), _line("error", "two")], "two"),
        ([HOPELESS, _line("error", "two")], "two"),
        ([_line("fatal", "the cause"), _line("error", "a consequence")], "the cause"),
        ([_line("fatal", "one"), "panic: two", "oops: three"], "two"),
        (["oops: of its own kind"], "of its own kind"),
        (["before it oops: no whole line"], None),
        ([_line("error", r"a \"quoted\" C:\\path")], r'a "quoted" C:\path'),
    ],
)
def test_a_fatal_log_line_takes_precedence_over_the_latest_error(lines: list[str], told: str | None) -> None:
    complaint = JOURNAL.last_complaint("\n".join([START, *lines]))
    assert (complaint and complaint.message) == (told and f"example says: {told}")


def test_secrets_are_redacted_in_log_errors_unless_they_are_very_short() -> None:
    text = "EX0123456789 postgres://user:pass@db my-own-secret"
    complaint = JOURNAL.last_complaint(_line("error", text), ["my-own-secret", "db"])
    assert complaint == LogError("example says: EX… postgres://…@db …", is_hopeless=False)


def test_no_part_of_a_secret_is_left_at_the_end_of_a_long_message() -> None:
    text = "." * (MAX_SHOWN_MESSAGE - 3) + "my-own-secret"
    complaint = JOURNAL.last_complaint(_line("error", text), ["my-own-secret"])
    assert complaint is not None
    assert complaint.message == f"example says: {'.' * (MAX_SHOWN_MESSAGE - 3)}…"


@pytest.mark.parametrize(
    ("state", "log", "explained"),
    [
        (EngineState.STARTING, "", EngineStatus(EngineState.STARTING, "it starts")),
        (EngineState.STARTING, "oops: no", EngineStatus(EngineState.STARTING, "it starts; example says: no")),
        (EngineState.FAILED, "oops: no", EngineStatus(EngineState.FAILED, "it starts; example says: no")),
    ],
)
def test_the_service_status_includes_the_reason_from_the_log(
    state: EngineState, log: str, explained: EngineStatus
) -> None:
    assert JOURNAL.explained(EngineStatus(state, "it starts"), log) == explained


def test_a_permanent_failure_in_the_log_makes_the_status_failed() -> None:
    status = JOURNAL.explained(EngineStatus(EngineState.STARTING, "it starts"), HOPELESS)
    assert status.state is EngineState.FAILED
    assert status.message.startswith("it starts; give it the right one (")


def test_two_exits_for_the_same_reason_are_reported_as_a_crash_loop() -> None:
    first, second = (f"{START}\n{_line('fatal', f'port {port} is taken')}\npanic: more" for port in (41000, 41001))
    assert JOURNAL.repeated_end(first) is None
    assert JOURNAL.repeated_end(f"{first}\n{START}") is None
    end = LogError("example says: port 41001 is taken", is_hopeless=False)
    assert JOURNAL.repeated_end(f"{first}\n{second}") == end
    assert JOURNAL.repeated_end(f"{first}\n{second}\n{START}") == end
    assert JOURNAL.repeated_end(f"{first}\n{second}\n{START}\n{_line('info', 'example is up')}") is None
    assert JOURNAL.repeated_end(f"{first}\n{START}\n{_line('fatal', 'no disk')}") is None


@pytest.mark.parametrize(
    ("one", "other", "is_same"),
    [
        ("read tcp 127.0.0.1:36950: reset", "read tcp 127.0.0.1:36962: reset", True),
        ("tried for 1.5s", "tried for 12.75s", True),
        ("tried 9 times", "tried 10 times", True),
        ("it was at 10.1.0.2", "it was at 10.1.0.3", False),
        ("no disk", "no route", False),
    ],
)
def test_log_messages_that_differ_only_in_numbers_count_as_the_same(one: str, other: str, is_same: bool) -> None:
    assert is_same_message(one, other) is is_same


@given(st.text(max_size=400), st.text(st.characters(exclude_characters="…"), min_size=6, max_size=12))
def test_any_log_is_parsed_without_leaking_a_secret(words: str, secret: str) -> None:
    complaint = JOURNAL.last_complaint(f"{START}\noops: {words} {secret} {words}", [secret])
    assert complaint is None or secret not in complaint.message.removeprefix("example says: ")
