"""The invariant notices each way in which a new bridge can differ from a master."""

import pytest

from kairos_testing.lifecycle.new_bridge import Answers, differences


def finding(code, verdict="wrong", subject="", **kind):
    return {"code": code, "verdict": verdict, "subject": subject, "message": code, "kind": kind or None}


def answers(*findings):
    summary = next((each for each in findings if each["verdict"] == "wrong"), finding("", "ok"))
    return Answers(status={"me": {"name": "one"}, "verdict": summary}, doctor=[summary, *findings])


FULL = finding("disk-nearly-full", subject="one /", is_per_machine=True)
HALTED = finding("rollout-halted")


@pytest.mark.parametrize(
    ("master", "laptop"),
    [
        (answers(HALTED), answers(HALTED)),
        (answers(FULL), answers(finding("machine-reports-problem", subject="one"))),
        (answers(finding("path-relayed", "note")), answers(finding("one-machine", "note"))),
    ],
)
def test_the_two_agree(master, laptop):
    assert list(differences(master, laptop)) == []


@pytest.mark.parametrize(
    ("master", "laptop", "difference"),
    [
        (answers(HALTED), answers(), "only one reports the problem rollout-halted"),
        (answers(FULL), answers(finding("machine-reports-problem", subject="two")), "the problem disk-nearly-full"),
        (answers(finding("zone-not-set", "note")), answers(), "only one has the note zone-not-set"),
        (answers(), answers(HALTED), "only the laptop reports"),
        (answers(HALTED), Answers(status=answers().status, doctor=[HALTED]), "the status of one says"),
    ],
)
def test_a_difference_is_named(master, laptop, difference):
    assert difference in "".join(differences(master, laptop))
