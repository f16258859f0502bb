"""What `kairos node remove` says about the backups that a machine holds, and when it stops."""

from types import SimpleNamespace

import pytest
from kairos_volumes.cli import handing_over, last_backups, loss_handler
from kairos_volumes.orders import PlannedMove

from kairos_app.api.client import NoAnswerError
from kairos_app.cli import progress
from kairos_core import ControlError
from kairos_core.interfaces.loss import Loss

HANDLER = loss_handler.VolumesLossHandler()
WORKING = {"state": "working"}
DONE = {"state": "done", "claims": []}


def done(**counts):
    outcome = {"claim": "shop/db", "lost": 0, "short": 0, "copying": 0, "reason": "node-3: it is full"}
    return {"state": "done", "claims": [outcome | counts]}


def error_of(step, timeout=100):
    try:
        step(Loss(api=None, peer="peer", will_save=True, timeout=timeout))
    except ControlError as error:
        return str(error)
    return ""


@pytest.fixture(autouse=True)
def volumes(monkeypatch):
    """The master's list of volumes."""
    listed = []
    client = SimpleNamespace(listing=lambda is_fresh: {"volumes": listed, "is_enabled": True}, orders=lambda _: None)
    monkeypatch.setattr(last_backups, "VolumeClient", lambda api: client)
    return listed


@pytest.fixture
def run(monkeypatch, capsys):
    monkeypatch.setattr(progress, "POLL_INTERVAL", 0)

    monkeypatch.setattr(handing_over, "signed_values", lambda *_: {})

    def run(answers, step=HANDLER.save, *, timeout=100, activities=((),)):
        statuses = ({"network_id": "kairos", "activities": each} for each in activities)
        client = SimpleNamespace(post=lambda *_: answers.pop(0), status=lambda: next(statuses))
        monkeypatch.setattr(handing_over, "ApiClient", lambda api: client)
        error = error_of(step, timeout)
        assert not answers
        return "".join(capsys.readouterr()), error

    return run


@pytest.mark.parametrize(
    ("answer", "words"),
    [
        (done(copying=2), "other machines get copies of the backups that it holds: shop/db"),
        (done(lost=2), "LOST, because only it holds them: 2 of shop/db. node-3: it is full"),
        (done(lost=2) | {"outside": ["shop/db"]}, "outside the cluster keeps a recent backup of: shop/db"),
        (done(lost=2) | {"outside": ["shop/other"]}, "To keep them, first add a machine"),
        (done(short=2), "will lack a copy: shop/db"),
        ({"state": "unreachable", "reason": "", "only": ["shop/db"]}, "LOST, because only it holds them: shop/db"),
        ({"state": "unreachable", "reason": "no answer", "only": []}, "could not be checked: no answer"),
    ],
)
def test_the_plan_says_what_happens_to_the_backups(run, answer, words):
    assert words in run([WORKING, answer], HANDLER.plan)[0]


def test_the_plan_of_a_machine_without_backups_says_nothing(run):
    assert run([DONE], HANDLER.plan) == ("", "")


def test_a_machine_that_is_given_up_is_not_asked(monkeypatch, capsys):
    def post(request, route):
        assert request["is_given_up"]
        return {"state": "unreachable", "reason": "", "only": ["shop/db"]}

    monkeypatch.setattr(handing_over, "ApiClient", lambda api: SimpleNamespace(post=post))
    HANDLER.plan(Loss(api=None, peer="peer"))
    assert "LOST, because only it holds them: shop/db" in capsys.readouterr().out


def test_a_last_backup_that_fails_does_not_stop_the_removal(run, volumes, monkeypatch):
    def take_backups(client, chosen, wait):
        raise ControlError(f"cannot back up {', '.join(each['claim'] for each in chosen)}")

    usual = {"machines": "peer", "mode": "", "unsupported": "", "is_online": True, "report": {"time": 1}}
    usual |= {"is_stranded": False, "is_switching": False}
    volumes += [usual | {"claim": "db"}, usual | {"claim": "cache", "mode": "no"}]
    volumes += [usual | {"claim": "moved", "machines": "other,peer"}]
    monkeypatch.setattr(last_backups, "take_backups", take_backups)
    output, error = run([DONE])
    assert output.startswith("Warning: the removal goes on without a new backup.")
    assert (output.endswith("cannot back up db\n"), error) == (True, "")


def test_the_removal_waits_for_the_copies(run):
    assert run([done(copying=2), WORKING, done(copying=1), DONE]) == ("Other machines now hold its backups.\n", "")


def test_a_loss_stops_the_removal_only_if_the_plan_has_not_named_it(run):
    assert "backups of shop/db would be lost. node-3: it is full" in run([done(copying=2), done(lost=2)])[1]
    assert run([done(copying=1, lost=1), done(lost=1)])[1] == ""


def test_nothing_is_removed_while_copies_are_on_their_way_or_the_only_holder_does_not_answer(run):
    assert "still copying" in run([done(copying=2), done(copying=1)], timeout=0)[1]
    assert "cannot be copied: no answer" in run([{"state": "unreachable", "reason": "no answer", "only": ["a/b"]}])[1]


def activity(kind="volume-move", machine="peer"):
    stop = "kairos volume cancel shop/db"
    return {"kind": kind, "title": "Move of the volume shop/db", "machines": [machine], "stop_command": stop}


@pytest.mark.parametrize("kind", ["volume-move", "volume-restore"])
def test_a_machine_is_not_removed_while_a_volume_needs_it(run, kind):
    _, error = run([], activities=[[activity(kind)]])
    assert error.startswith("nothing was removed, because work in progress needs the machine: Move of the volume")
    assert "kairos volume cancel shop/db" in error
    assert error.endswith("kairos node remove peer --force")


def test_other_work_does_not_stop_the_removal(run):
    assert run([DONE], activities=[[activity(machine="other"), activity("rollout")]]) == ("", "")


def test_a_move_stops_the_removal_between_its_first_backup_and_its_orders(run, monkeypatch):
    move = PlannedMove(id="0a0a0a0a", time=1, claims=("shop/db",), target="other", backups=("0b0b0b0b",))
    monkeypatch.setattr(handing_over, "signed_values", lambda *_: {"db": move.to_json()})
    monkeypatch.setattr(handing_over, "LISTING_TIME", 600)
    assert "nothing was removed" in run([], activities=[[], [], [activity()]])[1]
    monkeypatch.setattr(handing_over, "LISTING_TIME", 0)
    assert run([DONE], activities=[[]]) == ("", "")  # its command was killed


@pytest.mark.parametrize(
    ("error", "stops"), [(NoAnswerError("it is busy."), True), (ControlError("no such job"), False)]
)
def test_a_failed_check_stops_the_removal_unless_the_agent_lacks_the_job(monkeypatch, error, stops):
    def post(*_):
        raise error

    client = SimpleNamespace(post=post, status=lambda: {"network_id": "kairos"})
    monkeypatch.setattr(handing_over, "ApiClient", lambda api: client)
    monkeypatch.setattr(handing_over, "signed_values", lambda *_: {})
    message = error_of(HANDLER.save)
    assert bool(message) == stops
    assert ("could not be checked: it is busy. Run this again. To remove it anyway, and lose" in message) == stops
