"""What a member lists about moves of volumes, and what `kairos volume cancel` answers."""

import time
from dataclasses import replace

import pytest
from click.testing import CliRunner
from kairos_volumes import orders
from kairos_volumes.activities import volume_activities
from kairos_volumes.cli import cancelling
from kairos_volumes.cli.client import Application, VolumeClient
from kairos_volumes.orders import BackupOrder, PlannedMove, Restore
from kairos_volumes.topics import MAX_STEP, REPORTS, RESTORES, VOLUMES
from kairos_volumes.volume import Report

from kairos_core import ClusterInfo, ControlError, Member
from kairos_testing.jobs import FakeJobHost
from plugins.volumes.tests.records import identity, signed_record

OWNER, TARGET, MASTER = (identity(number).peer_id for number in (1, 2, 3))
CLAIM = "default/db"
ORDER = Restore(
    id="move",
    time=2,
    claim=CLAIM,
    uid="uid",
    volume="db",
    path="/db",
    target=str(TARGET),
    node="node-2",
    record=signed_record().to_json(),
    sources=[],
    password="",
    is_move=True,
)
PLANNED = PlannedMove(id="planned", time=3, claims=(CLAIM,), target=str(TARGET), backups=("first",))


class Host(FakeJobHost):
    cluster = ClusterInfo(id="c", generation=1, masters=frozenset({MASTER}))
    operator = identity(0).peer_id

    def sign(self, kind, value):
        self.stored[orders.key(self.me.cluster, kind, CLAIM)] = value

    def signed_values(self, prefix):
        return self.values(prefix)

    def lose(self, peer):
        self.others = [replace(each, alive=each.peer != peer) for each in self.others]


@pytest.fixture
def host(tmp_path):
    host = Host(tmp_path)
    host.others = [Member(peer, cluster="kairos") for peer in (OWNER, TARGET, MASTER)]
    host.topics[VOLUMES] = {MASTER: {}}
    host.sign("restore", ORDER.to_json())
    return host


def states(host):
    return [each.state for each in volume_activities(host)]


@pytest.mark.parametrize("lost", [OWNER, TARGET, MASTER], ids=["owner", "target", "master"])
def test_a_move_waits_if_one_of_its_machines_is_offline(host, lost):
    host.topics[RESTORES] = {MASTER: {"move": {"step": "copying"}}}
    assert states(host) == ["running"]
    host.lose(lost)
    assert states(host) == ["waiting"]


def test_only_the_master_can_report_a_step_and_only_of_a_signed_order(host):
    host.topics[RESTORES] = {OWNER: {"move": {"step": "copying"}}, MASTER: {"other": {}, "move": "text"}}
    assert states(host) == []
    host.topics[RESTORES][MASTER] = {"move": {"step": "\x1b" * 9000, "is_swapping": True}}
    [found] = volume_activities(host)
    assert (found.message, found.stop_command) == ("?" * MAX_STEP, "")
    assert found.claims == (ORDER.claim,)


def test_a_move_whose_command_has_died_is_listed_only_during_its_own_backup(host):
    backup = BackupOrder(id="first", owner=str(OWNER), uid="uid", time=int(time.time()))
    host.sign("move", PLANNED.to_json())
    host.sign("backup", backup.to_json())
    host.topics[REPORTS] = {OWNER: {"uid": Report().to_json(8)}}
    assert states(host) == ["running"]
    host.topics[REPORTS] = {OWNER: {"uid": Report(order="first").to_json(8)}}
    assert states(host) == []
    host.sign("backup", replace(backup, id="later").to_json())
    assert states(host) == []


CURRENT = {
    "uid": "uid",
    "restore": "",
    "is_switching": False,
    "is_stranded": False,
    "is_online": True,
    "node": "node-1",
    "is_swapping": False,
    "progress": "copying",
}


class Client(VolumeClient):
    """A bridge whose master gives each of `answers` once, and then repeats the last one. None is no answer."""

    status = {"network_id": "kairos"}  # noqa: RUF012

    def __init__(self, host, answers):
        self.api = None
        self.host = host
        self.answers = list(answers)

    def listing(self, claim="", *, is_fresh=True):
        answer = self.answers.pop(0) if len(self.answers) > 1 else self.answers[0]
        if answer is None:
            raise ControlError("no master is online")
        return {"volumes": [answer]}

    def application(self, claim):
        return Application(volume={"claim": claim}, nodes=[])

    def orders(self, purpose):
        return lambda kind, claim, value: self.host.sign(kind, value)


@pytest.fixture
def cancel(host, monkeypatch):
    def run(*answers):
        monkeypatch.setattr(cancelling, "VolumeClient", lambda api: Client(host, answers))
        monkeypatch.setattr(cancelling, "signed_values", lambda api, prefix: host.signed_values(prefix))
        monkeypatch.setattr("kairos_volumes.cli.client.signed_values", cancelling.signed_values)
        result = CliRunner().invoke(cancelling.cancel, ["db"])
        return result.exit_code, f"{result.output}{result.exception or ''}"

    return run


@pytest.mark.parametrize(
    ("answers", "code", "words", "is_sent"),
    [
        ([CURRENT, CURRENT | {"restore": "move cancelled why"}], 0, "default/db is on node-1", True),
        ([None, CURRENT | {"restore": "move cancelled why", "is_online": False}], 0, "Its pods cannot run", True),
        ([CURRENT, CURRENT | {"restore": "move done"}], 1, "too late", True),
        ([CURRENT | {"is_swapping": True}], 1, "too late", False),
        ([CURRENT | {"restore": "move failed why"}], 0, "has already ended without a change", False),
        ([CURRENT, CURRENT | {"order": {"time": 9}}], 1, "a later command", True),
    ],
)
def test_a_cancellation_reports_what_the_master_has_done(host, cancel, *, answers, code, words, is_sent):
    exit_code, output = cancel(*answers)
    assert words in output
    assert (exit_code, orders.is_cancelled(host, ORDER)) == (code, is_sent)


def test_a_move_can_be_cancelled_during_its_first_backup(host, cancel):
    host.sign("move", PLANNED.to_json())
    assert cancel(CURRENT | {"restore": "move done"})[0] == 0
    assert orders.cancellations(host) == {PLANNED.id}
