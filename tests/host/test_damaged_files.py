"""The mechanism for files that a power cut has damaged, and the readers of the core that use it."""

import errno
import json
import os
from dataclasses import replace
from pathlib import Path

import pytest

from kairos_app.install.definition import ServiceFile
from kairos_app.install.deployed_files import repair_deployed_files
from kairos_app.install.installed_files import ServiceFiles
from kairos_app.install.network_files import enter_network, files_network, with_applied
from kairos_app.install.trial import Trial, TrialStep, watched
from kairos_core import ConfigError, EngineError, Identity, StoreError
from kairos_core.agent.state_directory import StateDirectory
from kairos_core.agent.state_files import agent_files
from kairos_core.cluster.durable_state import DurableState, Leaving
from kairos_core.cluster.election.paxos import Ballot, Ballots, Decision, Recovery, VoterRegister
from kairos_core.cluster.generations.age import Uptime
from kairos_core.host.damaged_files import MAX_KEPT, damaged_files, delete_old_ledgers, keep_copy, read_json
from kairos_core.host.files import APPLIED_SETTINGS, read_documents
from kairos_sdk.service.definition import MARK, File, Home
from kairos_sdk.service.installed_files import Disk
from kairos_testing.disks import DAMAGES

NETWORK = b"n" * 16
NUL_KEY = Identity(bytes(32)).peer_id
PEER = Identity(b"p" * 32).peer_id


@pytest.fixture(params=DAMAGES)
def damage(request):
    def apply(file):
        content = DAMAGES[request.param](file.read_bytes())
        file.write_bytes(content)
        return content

    return apply


@pytest.fixture
def state(tmp_path):
    directory = StateDirectory(tmp_path / "state")
    directory.identity()
    yield directory
    directory.release()


def saved_json(state, name="fleet/record.json", *, has_copy=True):
    file = state.path / name
    file.parent.mkdir(exist_ok=True)
    file.write_text('{"answer": 42}')
    if has_copy:
        keep_copy(file, file.read_bytes())
    return file


def lose_copies(directory):
    for copy in directory.rglob(".*.fallback"):
        copy.write_bytes(bytes(copy.stat().st_size))


def refuse(monkeypatch, number, *calls):
    def refused(*_, **__):
        raise OSError(number, os.strerror(number))

    for call in calls:
        monkeypatch.setattr(call, refused)


def test_a_damaged_file_is_kept_privately_and_replaced_by_its_copy(state, damage, caplog):
    file = saved_json(state)
    content = damage(file)
    assert read_json(file) == json.loads(file.read_text()) == {"answer": 42}
    [aside] = damaged_files(state.path)
    assert (aside.name, aside.read_bytes()) == ("fleet-record.json.kairos-damaged", content)
    assert aside.stat().st_mode & 0o777 == 0o600
    assert f"{file} is damaged" in caplog.text


def test_a_damaged_file_with_a_damaged_copy_is_missing(state, damage):
    file = saved_json(state)
    lose_copies(state.path)
    damage(file)
    with pytest.raises(FileNotFoundError):
        read_json(file)
    assert not file.exists()
    assert len(damaged_files(state.path)) == 1


def test_a_deleted_file_does_not_come_back(state):
    file = saved_json(state)
    file.unlink()
    with pytest.raises(FileNotFoundError):
        read_json(file)


def test_the_damaged_files_do_not_pile_up_and_a_purge_finds_them(state):
    for number in (*range(MAX_KEPT + 5), 0, 0):
        file = saved_json(state, f"fleet/{number}.json")
        file.write_bytes(b"")
        read_json(file)
    assert len(damaged_files(state.path)) == MAX_KEPT
    assert set(agent_files(state.path)) == set(state.path.iterdir())


def test_the_damaged_ledgers_do_not_pile_up(state):
    names = [f"ledger.db.damaged-2027-01-0{day}T08-00-00Z{suffix}" for day in range(1, 6) for suffix in ("", "-wal")]
    directory = state.ledger_directory()
    for name in ("ledger.db", *names):
        (directory / name).touch()
    delete_old_ledgers(directory)
    assert sorted(file.name for file in directory.iterdir()) == ["ledger.db", *names[4:]]


@pytest.mark.parametrize("number", [errno.EIO, errno.EACCES])
def test_a_file_that_cannot_be_read_for_now_is_not_damaged(state, monkeypatch, number):
    file = saved_json(state)
    with monkeypatch.context() as patch:
        refuse(patch, number, "pathlib.Path.read_bytes")
        with pytest.raises(OSError, match=os.strerror(number)):
            read_json(file)
        with pytest.raises(StoreError, match="Check its owner and the disk"):
            state.identity()
    assert read_json(file) == {"answer": 42}
    assert not damaged_files(state.path)


@pytest.mark.parametrize(
    ("number", "calls", "kept"), [(errno.ENOSPC, ["os.open"], 1), (errno.EROFS, ["os.open", "os.link", "os.unlink"], 0)]
)
def test_the_copy_is_used_on_a_full_or_read_only_disk(state, monkeypatch, number, calls, kept):
    file = saved_json(state)
    file.write_bytes(bytes(14))
    with monkeypatch.context() as patch:
        refuse(patch, number, *calls)
        assert read_json(file) == read_json(file) == {"answer": 42}
    assert len(damaged_files(state.path)) == kept
    assert read_json(file) == json.loads(file.read_text())


def test_a_copy_that_cannot_follow_its_file_is_deleted(state, monkeypatch):
    file = saved_json(state)
    with monkeypatch.context() as patch:
        refuse(patch, errno.ENOSPC, "os.fsync")
        keep_copy(file, b'{"answer": 43}')
    file.write_bytes(b"")
    with pytest.raises(FileNotFoundError):
        read_json(file)


def test_a_damaged_identity_is_restored(state, damage):
    before = state.identity().peer_id
    damage(state.path / "identity")
    assert state.identity().peer_id == before


def voted(init=PEER, *, is_decided):
    decision = Decision("kairos-1", init, "disk", (), None, 1, 2, 1)
    ballot = Ballot(1, init)
    ballots = Ballots(VoterRegister(ballot, ballot, decision), 1, decision if is_decided else None)
    return DurableState("disk", ballots, node_name="pi")


def save_election(state, durable):
    election = state.election(NETWORK, "kairos")
    election.load()
    election.save(durable)
    return election, next(state.path.glob("election-*"))


@pytest.mark.parametrize("is_decided", [False, True])
def test_a_machine_that_has_lost_its_identity_gets_a_new_one_without_the_old_votes(state, damage, is_decided):
    before = state.identity().peer_id
    election, _ = save_election(state, voted(is_decided=is_decided))
    lose_copies(state.path)
    damage(state.path / "identity")
    assert state.identity().peer_id == state.identity().peer_id not in (before, NUL_KEY)
    after = election.load()
    assert (after.ballots.register, after.node_name) == (None, "pi")
    assert (after.ballots.recovery is None) == (after.ballots.decided is not None) == is_decided


@pytest.mark.parametrize("evidence", ["master", "address", "none"])
def test_a_nul_key_from_an_earlier_version_stays_only_if_the_machine_already_uses_it(tmp_path, evidence):
    state = StateDirectory(tmp_path)
    (tmp_path / "identity").write_bytes(bytes(32))
    save_election(state, voted(NUL_KEY if evidence == "master" else PEER, is_decided=True))
    (tmp_path / "leased-address").write_text(f"10.1.0.2 {NUL_KEY if evidence == 'address' else PEER}\n")
    assert state.identity().is_guessable == state.identity().is_guessable == (evidence != "none")
    state.release()


def test_a_master_with_a_damaged_election_file_keeps_its_cluster(state, damage):
    durable = replace(voted(is_decided=True), intent="kairos-1", runs="kairos-1", serves=True)
    election, file = save_election(state, durable)
    [copy] = state.path.glob(".election-*.fallback")
    written = copy.stat().st_ino
    election.save(replace(durable, uptime=Uptime(cluster_id="kairos-1", seconds=3600)))
    assert copy.stat().st_ino == written, "a power cut after the regular save cannot damage both"
    damage(file)
    assert election.load() == durable


@pytest.mark.parametrize("changes", [{}, {"runs": "kairos-0", "serves": True}, {"leaving": Leaving.ORDERLY}])
def test_a_node_with_a_damaged_file_of_an_open_election_does_not_vote_again(state, damage, changes):
    election, file = save_election(state, replace(voted(is_decided=False), **changes))
    damage(file)
    after = election.load()
    assert (after.ballots, after.generation) == (Ballots(recovery=Recovery()), 0)
    assert {name: getattr(after, name) for name in changes} == changes
    assert election.load() == after


def test_a_node_that_cannot_save_the_loss_of_its_votes_starts_and_does_not_vote(state, monkeypatch):
    election, file = save_election(state, voted(is_decided=False))
    file.write_bytes(b"")
    refuse(monkeypatch, errno.ENOSPC, "os.fsync")
    assert election.load().ballots == election.load().ballots == Ballots(recovery=Recovery())


def test_damaged_applied_settings_are_restored_and_a_damaged_name_is_not_another_network(state, damage):
    applied = state.path / APPLIED_SETTINGS
    text = "k3s:\n  args: [--cluster-cidr=10.9.0.0/16]\n"
    applied.write_text(text)
    enter_network(state.path, "standalone")
    damage(applied)
    damage(state.path / "network")
    assert with_applied([("kairos.yaml", "k3s: {enabled: true}")], state.path)[-1] == (str(applied), text)
    enter_network(state.path, "standalone")
    assert (applied.read_text(), files_network(state.path, "other")) == (text, "standalone")


def test_a_damaged_file_of_deploy_is_restored_but_a_file_of_the_user_is_not_touched(state, tmp_path, damage):
    role = tmp_path / "kairos_role.yaml"
    role.write_text("p2p: {role: worker}\n")
    own = tmp_path / "kairos.yaml"
    own.write_text("p2p: {dns: true}\n")
    repair_deployed_files([tmp_path], state.path)
    damage(role)
    content = damage(own)
    repair_deployed_files([tmp_path], state.path)
    assert (role.read_text(), own.read_bytes()) == ("p2p: {role: worker}\n", content)
    assert set(agent_files(state.path)) == set(state.path.iterdir())


@pytest.mark.parametrize("edited", ["p2p: {role: none}\n", "# Written by deploy\n", "# Written by deploy"])
def test_an_edited_file_of_deploy_is_not_damaged(state, tmp_path, edited):
    role = tmp_path / "kairos_role.yaml"
    for text in ("# Written by deploy\np2p: {role: worker}\n", edited):
        role.write_text(text)
        repair_deployed_files([tmp_path], state.path)
    assert role.read_text() == edited


@pytest.mark.parametrize("name", ["kairos.yaml", "kairos_role.yaml"])
@pytest.mark.parametrize("content", [bytes(100), b"p2p:\n  ro" + bytes(100)])
def test_a_damaged_configuration_file_without_a_copy_gets_an_error_with_the_cause(state, tmp_path, name, content):
    (tmp_path / name).write_bytes(content)
    repair_deployed_files([tmp_path], state.path)
    with pytest.raises(ConfigError, match=f"{name} is damaged: NUL bytes .* power cut"):
        read_documents([tmp_path])


HOME = Home("/var/lib/kairos/engine_fake", "/etc/fake")


def test_an_engine_gets_its_damaged_records_back_and_removes_their_copies(tmp_path, damage):
    disk = Disk(HOME, tmp_path)
    before = disk.remember(service="fake", program="/usr/local/bin/fake")
    upgrade = f"{HOME.state}/upgrade.json"
    disk.path(upgrade).write_text('{"version": "v2"}')  # as an earlier version does, without a copy
    disk.converge([])
    damage(disk.path(f"{HOME.state}/state.json"))
    damage(disk.path(upgrade))
    assert (disk.state(), disk.read(upgrade)) == (before, '{"version": "v2"}')
    disk.remove(upgrade)
    disk.forget()
    assert not list(tmp_path.rglob("*.fallback"))


def test_an_engine_without_its_record_does_not_take_its_own_files_for_those_of_the_user(tmp_path, damage):
    disk = Disk(HOME, tmp_path)
    Path(tmp_path, "unit").write_text("the user's")
    disk.converge([File("/unit", f"{MARK}\nold")])
    lose_copies(tmp_path)
    damage(disk.path(f"{HOME.state}/state.json"))
    disk.converge([File("/unit", f"{MARK}\nnew")])
    disk.remove_installed()
    assert Path(tmp_path, "unit").read_text() == "the user's"


def test_an_engine_leaves_the_record_of_a_newer_version_alone(tmp_path):
    disk = Disk(HOME, tmp_path)
    disk.remember(service="fake")
    disk.path(f"{HOME.state}/state.json").write_text('{"files": [], "future": 1}')
    with pytest.raises(EngineError, match="If a newer Kairos wrote it"):
        disk.state()
    assert not list(tmp_path.rglob("*.kairos-damaged"))


def test_installing_again_repairs_the_unit_of_the_agent_and_keeps_the_backup_of_the_users(tmp_path):
    files = ServiceFiles(tmp_path)
    unit = ServiceFile("/unit", f"{MARK}\n", 0o644)
    Path(tmp_path, "unit").write_text("the user's")
    files.write(unit)
    Path(tmp_path, "unit").write_bytes(bytes(50))
    files.write(*files.differing([unit]))
    assert Path(tmp_path, "unit").read_text() == unit.content
    files.remove(unit, also_yours=False)
    assert Path(tmp_path, "unit").read_text() == "the user's"


@pytest.mark.parametrize(("has_copy", "text", "step"), [(True, "old", TrialStep.UNDONE), (False, "new", None)])
def test_the_agent_starts_with_a_damaged_record_of_a_failed_change(state, damage, has_copy, text, step):
    applied = state.path / APPLIED_SETTINGS
    applied.write_text("old")
    trial = Trial(state.path)
    trial.begin([applied], {})
    applied.write_text("new")
    trial.reject()
    if not has_copy:
        lose_copies(state.path)
    damage(state.path / "trial/record")
    with watched(state.path):
        assert (applied.read_text(), trial.step) == (text, step)
