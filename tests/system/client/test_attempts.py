"""The client finds each gap, and accepts only those that a plan announces."""

from tests.system.client.attempts import Attempt, Gap, Kind, find_gaps, is_announced, parse, without_reboot

LOG = """\
1.0 1.1 answered
1.3 1.4 failed ConnectionRefusedError(111, 'Connection refused')
1.6 6.6 failed TimeoutError('timed out')
6.8 6.9 answered
7.1 7.2 failed status 502
7.4 7.5 answ"""


def test_consecutive_failures_are_one_gap_and_a_single_one_counts_too():
    gaps = find_gaps(Kind.PAGE, "node-1", parse(LOG))
    assert [each.describe(1.0) for each in gaps] == [
        "node-1: 2 pages failed for 5.3 s from second 0.3: ConnectionRefusedError(111, 'Connection refused')",
        "node-1: 1 pages failed for 0.1 s from second 6.1: status 502",
    ]


def announced(plan):
    gaps = [Gap(kind, node, []) for kind in Kind for node in ("node-1", "node-2")]
    return {(gap.kind, gap.node) for gap in gaps if is_announced(gap, plan)}


def test_a_plan_that_names_the_database_announces_only_failed_writes():
    assert announced("Upgrade node-1 and node-2.") == set()
    assert announced("node-2: default/sales-0") == {(Kind.WRITE, "node-1"), (Kind.WRITE, "node-2")}


def failing(kind, node, began, ended):
    return Gap(kind, node, [Attempt(began, ended, is_answered=False, detail="")])


def test_a_reboot_explains_only_the_gaps_of_that_node_while_it_is_down():
    explained = [failing(Kind.PAGE, "node-1", 10, 40), failing(Kind.LOOKUP, "node-1", 35, 38)]
    others = [failing(Kind.PAGE, "node-2", 10, 40), failing(Kind.PAGE, "node-1", 50, 51)]
    assert without_reboot([*explained, *others], "node-1", 12) == others
