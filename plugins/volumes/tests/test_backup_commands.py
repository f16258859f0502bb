"""Which commands run before a backup, and who may ask for them. The commands themselves run in a system test."""

import asyncio
from dataclasses import asdict
from types import SimpleNamespace

import pytest
from kairos_volumes import steps
from kairos_volumes.backup import dump_commands
from kairos_volumes.backup.dump_commands import Commands, run_backup_commands
from kairos_volumes.command_annotations import COMMAND, CONTAINER, TIMEOUT, plan_commands
from kairos_volumes.parts import Parts
from kairos_volumes.settings import VolumeSettings
from kairos_volumes.volume import Volume

from kairos_core import ClusterInfo, Member, ProtocolError
from kairos_core.interfaces.supervision import Supervisor
from kairos_sdk.errors import OperationError
from kairos_testing.jobs import FakeJobHost
from plugins.volumes.tests.records import identity

DUMP = {COMMAND: "dump --password=hunter2"}


def pod(annotations, *, name="db-0", claim="db", read_only=False, phase="Running", state="running"):
    mounts = [{"name": "data", "mountPath": "/data", "readOnly": read_only}]
    containers = [{"name": "proxy"}, {"name": "server", "volumeMounts": mounts}]
    statuses = [{"name": each["name"], "state": {state: {}}} for each in containers]
    return {
        "metadata": {"namespace": "shop", "name": name, "annotations": annotations},
        "spec": {
            "containers": containers,
            "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}],
        },
        "status": {"phase": phase, "containerStatuses": statuses},
    }


def command_of(annotations):
    [command], _ = plan_commands([pod(DUMP | annotations)], {"db"})
    return command


@pytest.mark.parametrize("line", ["dump > /data/dump", '[ "$A" = b ] && dump', "[ -d /data ]", "true", "1"])
def test_a_line_goes_to_the_shell(line):
    assert command_of({COMMAND: line}).arguments == ["/bin/sh", "-c", line]


def test_a_json_list_needs_no_shell():
    assert command_of({COMMAND: ' ["dump", "a b", ""]\n'}).arguments == ["dump", "a b", ""]


def test_the_default_container_is_the_first_with_the_claim():
    assert command_of({}).container == "server"
    assert command_of({CONTAINER: "proxy"}).container == "proxy"


@pytest.mark.parametrize(("text", "seconds"), [("", 600), ("90", 90), ("90s", 90), ("1h30m", 5400), ("2h", 7200)])
def test_a_timeout_is_a_duration(text, seconds):
    assert command_of({TIMEOUT: text}).timeout == seconds


@pytest.mark.parametrize(
    ("annotation", "values"),
    [
        (COMMAND, ["[]", '["hunter2", 1]', '["hunter2"', "['hunter2']", '["\\ud800"]', "a\0", "hunter2" * 9000]),
        (CONTAINER, ["hunter2"]),
        (TIMEOUT, ["0", "-1", "3h", "inf", "hunter2", "9" * 5000]),
    ],
)
def test_a_bad_annotation_is_named_without_its_value(annotation, values):
    for value in values:
        with pytest.raises(OperationError, match=f"{annotation} of the pod db-0 must be") as raised:
            command_of({annotation: value})
        assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize(
    ("other", "count", "replaces_freeze"),
    [
        (pod(DUMP), 2, True),
        (pod(DUMP, read_only=True), 2, True),
        (pod({}, read_only=True), 1, True),
        (pod({}, phase="Succeeded"), 1, True),
        (pod({TIMEOUT: "never", **DUMP}, claim="other"), 1, True),
        (pod({}), 1, False),
        (pod(DUMP, phase="Pending"), 1, False),
        (pod(DUMP, state="waiting"), 1, False),
    ],
)
def test_the_freeze_stays_unless_every_writer_runs_a_command(other, count, replaces_freeze):
    planned, result = plan_commands([pod(DUMP), other], {"db"})
    assert (len(planned), result) == (count, replaces_freeze)


def test_no_pod_is_no_dump():
    assert plan_commands([], {"db"}) == ([], False)


@pytest.fixture
async def master(tmp_path, monkeypatch):
    """The only machine of a cluster. Each command ends with the next number in the queue `codes`."""
    host = FakeJobHost(tmp_path)
    host.me = Member(host.identity.peer_id, "node-1", "kairos")
    host.cluster = ClusterInfo(id="c", generation=1, masters=frozenset({host.identity.peer_id}))
    volume = Volume(claim="shop/db", uid="uid", name="pv", node="node-1", machines=str(host.identity.peer_id))
    tasks = []
    group = SimpleNamespace(create_task=lambda work: tasks.append(asyncio.create_task(work)))
    it = SimpleNamespace(
        parts=Parts(Supervisor("volumes", host, group), VolumeSettings()), volume=volume, codes=asyncio.Queue(), runs=0
    )

    async def on_volumes(_, request):
        return {"volumes": [asdict(volume)] if request["claim"] == volume.claim else []}

    async def list_pods(*_, **__):
        return [pod(DUMP)]

    async def run_in_pod(*_):
        it.runs += 1
        return await it.codes.get()

    it.parts.master = SimpleNamespace(on_volumes=on_volumes)
    monkeypatch.setattr(Commands, "_connect", lambda _: SimpleNamespace(list=list_pods))
    monkeypatch.setattr(dump_commands, "run_in_pod", run_in_pod)
    monkeypatch.setattr(steps, "POLL_TIME", 0)
    yield it
    await asyncio.sleep(0)
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


async def test_a_slow_command_runs_once(master):
    running = asyncio.create_task(run_backup_commands(master.parts, [master.volume]))
    for _ in range(100):
        await asyncio.sleep(0)
    master.codes.put_nowait(0)
    assert await running
    assert master.runs == 1


async def test_a_failure_names_the_pod_and_the_exit_code_but_not_the_command(master):
    master.codes.put_nowait(3)
    with pytest.raises(OperationError, match=r"exit code 3.*kubectl -n shop exec db-0 -c server --") as raised:
        await run_backup_commands(master.parts, [master.volume])
    assert "hunter2" not in str(raised.value)


async def test_only_the_owner_of_all_claims_starts_a_command(master):
    request = {"request": "run_commands", "claims": ["shop/db"], "run": "1", "is_first": True}
    with pytest.raises(OperationError, match="only the machine that has shop/db"):
        await master.parts.handle(identity(9).peer_id, request)
    with pytest.raises(OperationError, match="only the machine that has shop/other"):
        await master.parts.handle(master.parts.me, request | {"claims": ["shop/db", "shop/other"]})
    with pytest.raises(OperationError, match="has restarted"):
        await master.parts.handle(master.parts.me, request | {"is_first": False})
    for claims in ([], ["shop/db", "bank/db"], [1], "shop/db"):
        with pytest.raises(ProtocolError):
            await master.parts.handle(master.parts.me, request | {"claims": claims})
    assert master.runs == 0
