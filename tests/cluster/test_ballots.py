"""The encoding and validation of ballots, decisions and voter registers."""

from hypothesis import given
from hypothesis import strategies as st

from kairos_core.cluster.election import voter_recovery
from kairos_core.cluster.election.paxos import Ballot, Ballots, Decision, VoterRegister
from kairos_core.model import PeerId

PEERS = [PeerId(bytes([n]) * 32) for n in range(1, 8)]


def test_a_voter_detects_that_its_disk_is_older_than_its_published_vote() -> None:
    ballot, value = Ballot(3, PEERS[1]), Decision("kairos-1", PEERS[1], "i")
    old, new = Ballots(VoterRegister(Ballot(2, PEERS[1]))), VoterRegister(ballot, ballot, value)
    assert voter_recovery.is_outranked(old, new)
    assert voter_recovery.is_outranked(Ballots(), new)
    assert not voter_recovery.is_outranked(Ballots(new), new)
    assert not voter_recovery.is_outranked(Ballots(new), old.register)
    assert not voter_recovery.is_outranked(Ballots(), None)


@given(st.binary(max_size=90), st.one_of(st.none(), st.dictionaries(st.text(max_size=12), st.integers())))
def test_decoding_random_voter_state_raises_only_the_documented_errors(
    rank: bytes, value: dict[str, int] | None
) -> None:
    try:
        VoterRegister.decode(rank, value)
    except ValueError, KeyError, TypeError:
        return
    assert len(rank) >= 40


def test_ballots_decisions_and_voter_state_round_trip_through_their_encoding() -> None:
    ballot = Ballot(7, PEERS[0])
    value = Decision("kairos-1", PEERS[1], "abc", (PEERS[2],), 2)
    assert Ballot.decode(ballot.encode()) == ballot
    assert Decision.decode(value.encode()) == value
    for register in (VoterRegister(ballot), VoterRegister(ballot, ballot, value)):
        assert VoterRegister.decode(*register.encode()) == register


def test_ballots_sort_in_the_same_order_as_their_encoded_bytes() -> None:
    ballots = [Ballot(n, peer) for n in (0, 1, 255, 256) for peer in PEERS]
    assert sorted(ballots) == sorted(ballots, key=Ballot.encode)
