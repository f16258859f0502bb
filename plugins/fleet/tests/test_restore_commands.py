"""The messages of `kairos restore`, and its cleanup if the agent refuses the restore."""

import threading
from dataclasses import asdict, replace
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from kairos_fleet.backup.record import Listed, Record
from kairos_fleet.cli import restore as commands
from kairos_fleet.client.backups import BackupClient, BackupFile
from kairos_fleet.recovery.choices import forced_masters
from kairos_fleet.restore_requests import Progress
from kairos_fleet.settings import STOPS_PODS

from kairos_app.api.client import Contact
from kairos_app.cli.signing import Signer
from kairos_core import ControlError, Identity, Snapshot
from kairos_core.trust.signed_orders import OrderBook
from kairos_sdk.blobs.store import Blob

MASTER, WORKER = (Identity(bytes([number]) * 32).peer_id for number in (1, 2))
SNAPSHOT = Snapshot(engine="k3s", version="v1.33.0", kind="sqlite", cluster_uid="uid", node_name="boss")


class FakeApi:
    """The API of a cluster without its master. The worker completes each request, and the agent refuses each order."""

    def __init__(self) -> None:
        self.request, self.candidates = None, [str(WORKER)]
        self.roles = {}

    def catch_up(self):
        return Contact.CURRENT

    def status(self):
        return {"activities": [], **self.get("status")}

    def get(self, *route):
        if route == ("rollouts",):
            return {
                "cluster": "kairos",
                "machines": [],
                "rollouts": [],
                "waiting": [],
                "skip_commands": {},
                "definition": {},
                "differences": [],
                "successors": {},
            }
        if route == ("ledger", "roles"):
            return dict(self.roles)
        if route == ("fleet", "candidates"):
            return {"peers": self.candidates}
        progress = Progress(request=self.request["id"], state="done") if self.request else Progress()
        worker = {"peer": str(WORKER), "name": "one", "role": "worker", "progress": asdict(progress)}
        return {"id": "c", "generation": 1, "master_peers": [str(MASTER)], "machines": [worker]}

    def post(self, body, *_):
        if not body.get("dry_run"):
            raise ControlError("the order is refused")
        return {"generation": 2}

    def put(self, value, *_):
        self.request = value

    def delete(self, _, bucket, key):
        if bucket == "roles":
            del self.roles[key]
        else:
            self.request = None


def listed(serial: int, *copies) -> Listed:
    fields = {"scope": "", "generation": 1, "serial": serial, "time": serial, "interval": 3600, "sealed_key": b""}
    record = Record(blob=Blob(str(serial) * 64, 1), master=MASTER, recipient=MASTER, snapshot=SNAPSHOT, **fields)
    return Listed(record, copies)


@pytest.fixture
def api(monkeypatch) -> FakeApi:
    api = FakeApi()
    monkeypatch.setattr(commands, "ApiClient", lambda _: api)
    key = Identity(bytes(32))
    book = OrderBook(key.peer_id, bytes(16), token_key=key.peer_id)
    monkeypatch.setattr(Signer, "find", lambda *_: None)
    monkeypatch.setattr(Signer, "require", lambda client, _: Signer(client, book, key))
    monkeypatch.setattr(Signer, "signed_values", lambda *_: {})
    monkeypatch.setattr(commands.Colleagues, "settle", lambda *_, **__: [])
    monkeypatch.setattr(BackupClient, "key", lambda *_: "key")
    monkeypatch.setattr(BackupClient, "listing", lambda _: [listed(2), listed(1, WORKER)])
    return api


def test_a_refused_restore_tells_the_node_to_delete_the_decrypted_backup(api) -> None:
    result = CliRunner().invoke(commands.restore, ["--yes"])
    assert (str(result.exception), api.request) == ("the order is refused", None)


def test_only_valid_master_roles_count_as_forced() -> None:
    requests = {str(MASTER): {"role": "master/ha"}, str(WORKER): {"role": "worker"}, "x": {"role": "master"}}
    assert forced_masters(requests) == [str(MASTER)]
    for malformed in (5, None, [], {}, {"role": ""}, {"role": []}):
        assert forced_masters({str(MASTER): malformed}) == []


def test_a_restore_resets_the_master_roles_of_all_other_machines_before_it_begins(api, monkeypatch) -> None:
    api.roles = {str(peer): {"role": "master/ha"} for peer in (MASTER, WORKER)}
    plan = CliRunner().invoke(commands.restore, ["--dry-run"]).output
    assert f"The role that was set for {MASTER.short} goes back to auto" in plan
    assert len(api.roles) == 2
    at_order = []

    def post(body, *_):
        if not body.get("dry_run"):
            at_order.extend(api.roles)
        return {"generation": 1}

    monkeypatch.setattr(api, "post", post)
    CliRunner().invoke(commands.restore, ["--yes", "--timeout=0"])
    assert at_order == [str(WORKER)]


def test_a_machine_that_no_master_has_seen_gets_the_backup_only_if_it_is_named(api) -> None:
    api.candidates = []
    assert str(CliRunner().invoke(commands.restore, ["--dry-run"]).exception).endswith("again with: --to one")
    assert CliRunner().invoke(commands.restore, ["--dry-run", "--to", "one"]).exit_code == 0


def test_a_restore_warns_if_the_newest_backup_is_unreachable(api) -> None:
    output = CliRunner().invoke(commands.restore, input="n\n").output
    assert "This restores the backup 11111111" in output
    assert "The backup 22222222 is newer" in output


def test_a_restore_warns_if_a_file_may_belong_to_another_cluster(api, monkeypatch) -> None:
    file = BackupFile(blob=Blob("1" * 64, 1), key="key", time=1, snapshot=SNAPSHOT)
    monkeypatch.setattr(BackupClient, "inspect", lambda *_: file)
    monkeypatch.setattr(BackupClient, "listing", lambda _: [])
    assert "is from another cluster" in CliRunner().invoke(commands.restore, ["saved.age"], input="n\n").output


@pytest.mark.parametrize(("master", "needs_kubeconfig"), [(MASTER, True), (WORKER, False)])
def test_a_restore_asks_for_a_new_kubeconfig_only_if_the_master_changes(api, monkeypatch, master, needs_kubeconfig):
    get = api.get
    monkeypatch.setattr(api, "get", lambda *route: get(*route) | {"master_peers": [str(master)]})
    monkeypatch.setattr(commands.Session, "order", lambda *_, **__: None)

    def take_over(session, timeout) -> None:
        session.cluster = replace(session.cluster, master_peers=[str(WORKER)])

    monkeypatch.setattr(commands.Session, "wait_for_masters", take_over)
    result = CliRunner().invoke(commands.restore, [listed(1).record.id, "--yes"])
    assert "The cluster is restored on one." in result.stdout
    assert result.stdout.endswith("kairos get-kubeconfig --merge\n") == needs_kubeconfig


def three_masters(api, monkeypatch, *, is_ready, old):
    """`old` is the master that has Kairos 0.9.0, or "laptop", whose agent then orders only one master."""
    progress = asdict(Progress(generation=1, has_data=True, is_ready=is_ready))
    peers = {name: str(Identity(name.encode() * 32).peer_id) for name in "abc"}
    rows = [{"peer": peer, "name": name, "role": "master/ha", "progress": progress} for name, peer in peers.items()]
    rows = [row | {"engine": "ready" if is_ready else "failed"} for row in rows]
    get = api.get
    masters = {"master_peers": list(peers.values()), "machines": rows}
    monkeypatch.setattr(api, "get", lambda *route: get(*route) | (masters if route == ("fleet", "masters") else {}))
    monkeypatch.setattr(api, "post", lambda *_: {"masters": ["a"] if old == "laptop" else list(peers)})
    monkeypatch.setattr(commands.Session, "restores_in_place", lambda _, machine: machine.name != old)
    return CliRunner().invoke(commands.restore, [listed(1).record.id, "--dry-run"])


@pytest.mark.parametrize("old", ["a", "c", "laptop"])
def test_several_masters_are_restored_only_after_the_upgrade_of_an_old_agent(api, monkeypatch, old) -> None:
    refusal = str(three_masters(api, monkeypatch, is_ready=True, old=old).exception)
    assert refusal.startswith("nothing was changed, because")
    assert refusal.endswith("First run: kairos upgrade agent")


def test_a_broken_cluster_with_an_old_agent_is_restored_with_one_master(api, monkeypatch) -> None:
    plan = three_masters(api, monkeypatch, is_ready=False, old="c").output
    assert "The cluster continues with one master, because the Kairos on c is too old" in plan


def test_the_plan_names_each_machine_that_cannot_stop_its_pods(api, monkeypatch) -> None:
    features = {str(Identity(name.encode() * 32).peer_id): (STOPS_PODS,) for name in "ac"}
    monkeypatch.setattr(commands.Session, "_features", features)
    assert "cannot stop the newer pods on b first" in three_masters(api, monkeypatch, is_ready=True, old="").output


def test_a_dry_run_prints_the_plan_and_changes_nothing(api, monkeypatch) -> None:
    monkeypatch.setattr(api, "put", lambda *_: pytest.fail("a request was sent"))
    result = CliRunner().invoke(commands.restore, ["--dry-run", "--yes"])
    assert result.exit_code == 0
    assert "This restores the backup 11111111" in result.output


def test_a_command_says_for_what_it_waits_while_a_request_blocks(api, monkeypatch) -> None:
    said, reminded, get = [], threading.Event(), api.get

    def slow_get(*path):
        assert not api.request or reminded.wait(60)
        return get(*path)

    def say(line: str) -> None:
        said.append(line)
        if "Still waiting" in line:
            reminded.set()

    monkeypatch.setattr("kairos_app.cli.progress.REMINDER", 0.01)
    monkeypatch.setattr("kairos_fleet.recovery.restore.say", say)
    monkeypatch.setattr(api, "get", slow_get)
    CliRunner().invoke(commands.restore, ["--yes"])
    assert any(line.startswith("  Still waiting for one to fetch and check the backup (") for line in said)


@pytest.mark.parametrize(
    ("details", "line"),
    [
        ({"engine": "kubeadm", "kubernetes": "v1.33.0"}, "- All pods on one restart, because kubeadm resets"),
        ({"engine": "k3s", "kubernetes": "v1.33.0+k3s1"}, "- Kubernetes restarts on one, so the pods there may"),
        ({"engine": "kubeadm"}, None),
    ],
)
def test_the_plan_says_if_the_new_masters_pods_restart(api, monkeypatch, details, line) -> None:
    get, status = api.get, {"machines": [{"peer": str(WORKER), "details": details}]}
    monkeypatch.setattr(api, "get", lambda *path: status if path == ("status",) else get(*path))
    output = CliRunner().invoke(commands.restore, ["--dry-run"]).output
    assert line in output if line else "restart" not in output


def test_a_restore_stops_waiting_for_the_master_after_its_timeout(api, monkeypatch) -> None:
    monkeypatch.setattr(commands.Session, "order", lambda *_, **__: None)
    result = CliRunner().invoke(commands.restore, ["--yes", "--timeout=0"])
    assert "the masters are not ready after 0 s. They keep trying" in str(result.exception)


def test_a_backup_that_times_out_is_not_ordered_again(monkeypatch) -> None:
    requests = []

    def post(body, *_):
        requests.append(body)
        return {"done": False}

    monkeypatch.setattr(BackupClient, "_last_serial", lambda _: ("scope", len(requests)))
    client = BackupClient(SimpleNamespace(get=lambda _: {"operator": ""}, post=post), timeout=0)
    with pytest.raises(ControlError, match="did not take the backup in time"):
        client.create()
    assert len(requests) == 1
