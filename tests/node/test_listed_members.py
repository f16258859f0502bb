"""How long a node waits for members that a discovery lists."""

from dataclasses import replace

from kairos_core import Address, PeerId
from kairos_core.cluster.election.paxos import Ballots
from kairos_core.cluster.election.rounds import Candidacy, Moment, Rules, Wait, elect
from kairos_core.cluster.view import NodeEntry, Report, View
from kairos_core.node.listed_members import ANSWER_TIMEOUT, SYNC_TIME, ListedMembers

ADDRESSES = [Address(f"203.0.113.{number}", 7373) for number in range(1, 200)]


def test_the_wait_ends_as_soon_as_the_source_turns_out_to_be_empty():
    listed = ListedMembers()
    assert listed.wait(0.0) is None
    listed.report("the DHT", None, 0.0)
    assert listed.wait(0.5).reason == "looking for other members in the DHT"
    listed.report("the DHT", (), 1.0)
    assert listed.wait(1.0) is None


def test_records_that_keep_changing_do_not_extend_the_wait():
    listed = ListedMembers()
    for second, address in enumerate(ADDRESSES):
        listed.report("the DHT", [] if second % 2 else [address], second)
        assert (listed.wait(second) is not None) == (second < ANSWER_TIMEOUT)
    assert listed.describe() == "the DHT lists a member that does not answer (203.0.113.199:7373)"


def test_the_ledger_gets_time_to_arrive_after_the_last_answer():
    listed = ListedMembers()
    listed.report("the DHT", ADDRESSES[:2], 0.0)
    listed.report("the DHT", (), 20.0)
    assert listed.wait(20.0).until == 20.0 + SYNC_TIME
    assert listed.wait(20.0 + SYNC_TIME) is None


def test_members_that_are_listed_much_later_get_their_whole_time():
    listed = ListedMembers()
    listed.report("the DHT", None, 0.0)
    listed.report("the DHT", (), 1.0)
    listed.report("the DHT", ADDRESSES[:1], 3600.0)
    assert listed.wait(3600.0).until == 3600.0 + ANSWER_TIMEOUT


def test_one_source_does_not_end_the_wait_for_another_and_a_long_list_is_shortened():
    listed = ListedMembers()
    listed.report("the DHT", ADDRESSES[:9], 0.0)
    listed.report("DNS", (), 1.0)
    named = "203.0.113.1:7373, 203.0.113.2:7373, 203.0.113.3:7373, ..."
    assert listed.wait(60.0).reason == f"the DHT lists 9 members that do not answer ({named})"


def opens_a_round(wait, phase="deciding", generation=1):
    """Return True if one of two nodes, which report this phase, starts the election."""
    peers = [PeerId(bytes([number]) * 32) for number in (1, 2)]
    nodes = {peer: NodeEntry(peer, peer.short, incarnation="1") for peer in peers}
    reports = dict.fromkeys(peers, Report(phase=phase)) if phase else {}
    view = View(me=peers[0], nodes=nodes, alive=frozenset(peers), reports=reports, generation=generation)
    moment = Moment(100.0, lambda: 0.5, wait=wait)
    settled = Candidacy(view.candidates())
    elections = (elect(replace(view, me=me), Rules("kairos", "1"), Ballots(), settled, moment) for me in peers)
    return any(election.candidacy.round for election in elections)


def test_only_the_first_election_waits_for_listed_members():
    assert opens_a_round(None)
    assert not opens_a_round(Wait(200.0, "listed"))
    assert opens_a_round(Wait(200.0, "listed"), generation=2)


def test_the_election_waits_for_the_ledger_only_if_a_member_may_have_a_cluster():
    wait = Wait(200.0, "reading", is_for_ledger=True)
    assert opens_a_round(wait)
    assert not opens_a_round(wait, phase="ready")
    assert not opens_a_round(wait, phase=None)
