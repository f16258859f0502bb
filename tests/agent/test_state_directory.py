import errno
import json
import os
import stat
from dataclasses import replace
from pathlib import Path

import pytest

from kairos_core.agent.state_directory import StateDirectory, come_back, has_left
from kairos_core.cluster.durable_state import ClusterTokens, DurableState, Leaving, fenced_off, forgotten
from kairos_core.cluster.election.paxos import Ballot, Ballots, Decision, Recovery, VoterRegister
from kairos_core.errors import StoreError
from kairos_core.model import PeerId
from kairos_core.settings import SecretStr

PEER = PeerId(b"p" * 32)
NETWORK = b"n" * 16


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def test_the_identity_file_is_persistent_and_private(tmp_path: Path) -> None:
    state = StateDirectory(tmp_path / "state")
    first = state.identity()
    assert state.identity().peer_id == first.peer_id
    assert mode(tmp_path / "state") == 0o700
    assert mode(tmp_path / "state/identity") == 0o600


def test_the_promises_of_a_paxos_voter_survive_a_restart(tmp_path: Path) -> None:
    election = StateDirectory(tmp_path).election(NETWORK, "kairos")
    ballot, value = Ballot(3, PEER), Decision("kairos-1", PEER, "i", (PEER,), 2)
    ballots = Ballots(VoterRegister(ballot, ballot, value), 7, value)
    tokens = ClusterTokens("kairos-1", masters=SecretStr("m"), workers=SecretStr("w"))
    saved = replace(election.load(), ballots=ballots, intent="kairos-1", tokens=tokens, node_name="edge")
    election.save(saved)
    assert election.load() == saved
    assert [mode(file) for file in tmp_path.glob("election-*")] == [0o600]


def test_a_new_state_directory_gets_a_persistent_id(tmp_path: Path) -> None:
    one = StateDirectory(tmp_path / "one").election(NETWORK, "kairos")
    other = StateDirectory(tmp_path / "other").election(NETWORK, "kairos")
    assert one.load().incarnation == one.load().incarnation != other.load().incarnation


def test_each_token_and_network_id_has_its_own_election_file(tmp_path: Path) -> None:
    state = StateDirectory(tmp_path)
    first = state.election(NETWORK, "kairos")
    first.save(replace(first.load(), intent="kairos-1"))
    assert state.election(NETWORK, "other").load().intent is None
    assert state.election(b"m" * 16, "kairos").load().intent is None
    assert state.election(NETWORK, "kairos").load().intent == "kairos-1"


def election_text(**damage: object) -> str:
    sound = {"incarnation": "i", "intent": None, "node_name": None, "max_round": 1, "register": None, "decided": None}
    return json.dumps(sound | damage)


UNKNOWN = (
    *("[]", "5", '{"incarnation": 1}', '{"register": "zz"}'),
    *(election_text(register=text) for text in ("zz", "c1", "90", 5)),
    *(election_text(decided=text) for text in ("c1", "90", "80")),
    election_text(max_round=None),
)


@pytest.mark.parametrize("content", UNKNOWN)
def test_loading_an_election_file_with_unknown_content_raises_an_error(tmp_path: Path, content: str) -> None:
    election = StateDirectory(tmp_path).election(NETWORK, "kairos")
    election.load()
    file = next(tmp_path.glob("election-*"))
    file.write_bytes(content.encode("latin-1"))
    with pytest.raises(StoreError, match="from voting twice"):
        election.load()
    assert file.read_bytes() == content.encode("latin-1"), "a newer version may have written it"


def test_election_recovery_state_and_cluster_generation_survive_a_restart(tmp_path: Path) -> None:
    election = StateDirectory(tmp_path).election(NETWORK, "kairos")
    recovery = Recovery(Ballot(1 << 33, PEER), 2)
    saved = DurableState(
        "i", Ballots(max_round=1 << 33, recovery=recovery), generation=3, runs="k-2", serves=True, past=("k-1",)
    )
    election.save(saved)
    assert election.load() == saved


def test_a_node_that_lost_its_election_file_starts_election_recovery(tmp_path: Path) -> None:
    election = StateDirectory(tmp_path).election(NETWORK, "kairos")
    before = election.load()
    assert before.ballots.recovery is None, "a new machine is a plain new voter"
    next(tmp_path.glob("election-*")).unlink()
    after = election.load()
    assert after.ballots.recovery == Recovery()
    assert after.incarnation != before.incarnation
    assert election.load() == after


def test_a_wiped_node_recovers_its_election_state_if_the_ledger_shows_its_old_disk() -> None:
    fresh, used = DurableState("new"), DurableState("new", Ballots(max_round=1))
    assert forgotten(fresh, "old").ballots.recovery == Recovery()
    assert forgotten(fresh, "new") == forgotten(fresh, "") == fresh
    assert forgotten(used, "old") == used


def test_election_recovery_changes_the_disk_id_unless_the_node_created_a_cluster() -> None:
    before = DurableState("old")
    lost = replace(before, ballots=Ballots(recovery=Recovery()))
    assert fenced_off(before, lost, lambda: 0.5).incarnation != "old"
    assert fenced_off(lost, lost, lambda: 0.5) == lost, "once"
    knows = replace(lost, intent="kairos-1")
    assert fenced_off(before, knows, lambda: 0.5) == knows


def test_two_agents_never_share_a_state_directory(tmp_path: Path) -> None:
    first = StateDirectory(tmp_path)
    with pytest.raises(StoreError, match="in use by another agent"):
        StateDirectory(tmp_path)
    assert first.identity()
    os.close(first._lock)  # as the process's exit would
    StateDirectory(tmp_path)


def test_a_state_directory_that_cannot_be_created_raises_a_store_error(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(StoreError, match="cannot create or write the state directory"):
        StateDirectory(tmp_path / "file" / "state")


def test_a_full_disk_leaves_the_election_file_unchanged(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    election = StateDirectory(tmp_path).election(NETWORK, "kairos")
    before = election.load()

    def full(_descriptor: int) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(os, "fsync", full)
    with pytest.raises(StoreError, match="No space left on device"):
        election.save(replace(before, intent="kairos-1"))
    monkeypatch.undo()
    assert election.load() == before
    assert not list(tmp_path.glob(".election*"))


def test_state_files_are_private_whatever_the_umask(tmp_path: Path) -> None:
    before = os.umask(0)
    try:
        state = StateDirectory(tmp_path / "deep" / "state")
        state.identity()
        state.election(NETWORK, "kairos").load()
        state.ledger_directory()
    finally:
        os.umask(before)
    assert mode(state.path) == mode(state.ledger_directory()) == 0o700
    assert {mode(file) for file in state.path.iterdir() if file.is_file()} == {0o600}


def test_a_save_fsyncs_the_file_and_its_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    election, synced = StateDirectory(tmp_path).election(NETWORK, "kairos"), []
    fsync = os.fsync

    def recording(descriptor: int) -> None:
        synced.append(Path(os.readlink(f"/proc/self/fd/{descriptor}")))
        fsync(descriptor)

    monkeypatch.setattr(os, "fsync", recording)
    election.load()
    files, directories = synced[0::2], synced[1::2]
    assert [path.name.split("-")[0] for path in files] == [".election", ".voter"]
    assert directories == [tmp_path, tmp_path]


@pytest.mark.parametrize(("number", "advice"), [(errno.ENOSPC, "Free some space"), (errno.EROFS, "set --state")])
def test_a_full_or_read_only_disk_raises_an_error_with_advice(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int, advice: str
) -> None:
    state = StateDirectory(tmp_path / "state")

    def refused(*_: object, **__: object) -> int:
        raise OSError(number, os.strerror(number))

    with monkeypatch.context() as patch:
        patch.setattr(Path, "mkdir", refused)
        with pytest.raises(StoreError, match=advice):
            state.ledger_directory()
    with monkeypatch.context() as patch:
        patch.setattr(os, "open", refused)
        with pytest.raises(StoreError, match=advice):
            StateDirectory(tmp_path)


def test_a_machine_gets_a_new_identity_after_it_leaves(tmp_path: Path) -> None:
    state = StateDirectory(tmp_path / "state")
    before = state.identity().peer_id
    election = state.election(NETWORK, "kairos")
    election.save(replace(election.load(), leaving=Leaving.ORDERLY, runs="kairos-1"))
    (state.ledger_directory() / "entries").write_bytes(b"x")
    assert not has_left(state.path)
    state.forget()
    assert has_left(state.path)
    assert sorted(file.name for file in state.path.iterdir()) == ["left", "lock"]
    state.forget()  # as after a crash in the middle
    state.release()
    assert come_back(state.path)
    assert not come_back(state.path)
    again = StateDirectory(state.path)
    assert again.identity().peer_id != before
    assert again.election(NETWORK, "kairos").load().leaving is Leaving.NO


def test_a_machine_that_lost_power_while_it_left_does_not_come_back_with_its_old_identity(tmp_path: Path) -> None:
    state = StateDirectory(tmp_path)
    before = state.identity().peer_id
    state.release()
    (tmp_path / "left").touch()
    assert come_back(tmp_path)
    assert StateDirectory(tmp_path).identity().peer_id != before


def test_a_copied_state_directory_can_be_given_a_new_identity(tmp_path: Path) -> None:
    state = StateDirectory(tmp_path / "state")
    before = state.identity().peer_id
    state.election(NETWORK, "kairos").load()
    (state.ledger_directory() / "entries").write_bytes(b"x")
    state.renew()
    assert [file.name for file in state.path.iterdir()] == ["lock"]
    assert not has_left(state.path), "it takes part at once"
    assert state.identity().peer_id != before


def test_a_node_remembers_after_a_restart_that_it_is_leaving(tmp_path: Path) -> None:
    election = StateDirectory(tmp_path).election(NETWORK, "kairos")
    for how in Leaving:
        election.save(replace(election.load(), leaving=how))
        assert election.load().leaving is how
