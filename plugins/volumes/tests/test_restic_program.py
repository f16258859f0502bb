"""A machine gets restic from its disk, a member or a server, and trusts only the pinned hash."""

import asyncio
import bz2
import hashlib
import json
import os
from contextlib import AsyncExitStack, suppress

import pytest
from click.testing import CliRunner
from kairos_volumes.cli.fetch_restic import fetch_restic
from kairos_volumes.job import VolumesJob, VolumesService
from kairos_volumes.restic import release
from kairos_volumes.restic.program import restic_program
from kairos_volumes.settings import VolumeSettings

from kairos_core import Address, Identity, KairosError, Member, Stream, TransportError
from kairos_sdk.blobs.store import Blob
from kairos_testing.isolation import ISOLATED
from kairos_testing.jobs import FakeJobHost, running
from kairos_testing.releases import served

PROGRAMS = {"amd64": os.urandom(300_000), "arm64": b"for another CPU"}
PACKED = {arch: bz2.compress(program) for arch, program in PROGRAMS.items()}
NAME = "restic_0.18.1_linux_amd64.bz2"


class Pipe(Stream):
    address = Address("127.0.0.1", 1)

    def __init__(self, peer, inbox, outbox):
        self.peer, self._inbox, self._outbox = peer, inbox, outbox

    async def send(self, message):
        self._outbox.put_nowait(message)

    async def receive(self):
        if (message := await self._inbox.get()) is None:
            raise TransportError("the stream has ended")
        return message

    async def close(self):
        self._outbox.put_nowait(None)


class Node(FakeJobHost):
    def __init__(self, directory, nodes, **settings):
        super().__init__(directory)
        self.identity = Identity(hashlib.sha256(directory.name.encode()).digest())
        self.me, self.nodes, self.tasks = Member(self.identity.peer_id, directory.name, "kairos"), nodes, []
        self.jobs["volumes"], self.restic = VolumesJob(VolumeSettings(**settings)), directory / "volumes/restic"
        nodes[self.me.peer] = self

    def members(self):
        return [node.me for node in self.nodes.values()]

    async def open_stream(self, peer, service):
        there, back = asyncio.Queue(), asyncio.Queue()
        self.tasks.append(
            asyncio.create_task(VolumesService().serve(Pipe(self.me.peer, there, back), self.nodes[peer]))
        )
        return Pipe(peer, back, there)

    async def program(self):
        return await restic_program(self.jobs["volumes"].parts())

    def put(self, content, name=NAME):
        self.restic.mkdir(parents=True, exist_ok=True)
        (self.restic / name).write_bytes(content)


@pytest.fixture(autouse=True)
def server(monkeypatch):
    monkeypatch.setattr(release, "SHA256", {arch: hashlib.sha256(each).hexdigest() for arch, each in PACKED.items()})
    monkeypatch.setattr(release, "this_arch", lambda: "amd64")
    with served() as releases:
        monkeypatch.setenv(release.VARIABLE, releases.url)
        releases.files[f"/v0.18.1/{NAME}"] = PACKED["amd64"]
        yield releases


@pytest.fixture
async def add(tmp_path):
    nodes = {}

    async def add_node(name, **settings):
        node = Node(tmp_path / name, nodes, **settings)
        await stack.enter_async_context(running(node.jobs["volumes"], node))
        await asyncio.sleep(0)
        return node

    async with AsyncExitStack() as stack:
        yield add_node
        with suppress(KairosError):
            await asyncio.gather(*(task for node in nodes.values() for task in node.tasks))


async def test_simultaneous_backups_download_restic_once_and_leave_other_members_alone(add, server):
    one, other = await add("one"), await add("other")
    assert not server.asked
    [program] = set(await asyncio.gather(*(one.program() for _ in range(3))))
    assert (program.read_bytes(), program.stat().st_mode & 0o777) == (PROGRAMS["amd64"], 0o700)
    assert len(server.asked) == 1
    assert not other.state_directory.exists()


async def test_the_setting_wins_and_must_name_a_program(add, server, tmp_path):
    assert str(await (await add("one", restic="/bin/sh")).program()) == "/bin/sh"
    with pytest.raises(KairosError, match=r"p2p\.volumes\.restic is /.*, which is not a program"):
        await (await add("two", restic=str(tmp_path))).program()
    assert not server.asked


async def test_a_copied_file_is_used_and_a_damaged_program_is_unpacked_again(add, server):
    one = await add("one")
    one.put(PACKED["amd64"])
    one.put(b"old", "restic_0.17.0_linux_amd64.bz2")
    (await one.program()).write_bytes(b"damaged")
    program = await one.program()
    assert program.read_bytes() == PROGRAMS["amd64"]
    assert set(os.listdir(one.restic)) == {NAME, program.name}
    assert not server.asked


@pytest.mark.parametrize(
    "wrong", [b"", b"short", bytes(len(PACKED["amd64"])), bytes(10**6)], ids=["empty", "short", "zeros", "long"]
)
async def test_members_come_before_the_download_and_their_wrong_files_are_refused(add, server, wrong):
    one, damaged, good = await add("one"), await add("damaged"), await add("good")
    for node, content in ((one, wrong), (damaged, wrong), (good, PACKED["amd64"])):
        node.put(content)
    assert (await one.program()).read_bytes() == PROGRAMS["amd64"]
    assert not server.asked


async def test_a_holder_with_another_cpu_passes_on_the_file_of_a_dead_node(add, server):
    owner, holder, target = await add("owner"), await add("holder"), await add("target")
    owner.put(PACKED["amd64"])
    holder.put(PACKED["arm64"], release.file_name("arm64"))
    await holder.jobs["volumes"].parts().supply.copy_from(owner.me.peer)
    (owner.restic / NAME).unlink()
    assert (await target.program()).read_bytes() == PROGRAMS["amd64"]
    assert not server.asked


@pytest.mark.parametrize(
    ("content", "reason"),
    [(None, "404"), (b"a login page", "does not match the pinned SHA-256"), (PACKED["amd64"] * 3, "too large")],
    ids=["missing", "wrong", "huge"],
)
async def test_a_failed_download_installs_nothing_and_the_advice_works(add, server, monkeypatch, content, reason):
    one, good = await add("one"), server.files.copy()
    monkeypatch.setattr(release, "LARGEST", 2 * len(PACKED["amd64"]))
    server.files = dict.fromkeys(good, content) if content else {}
    with pytest.raises(KairosError, match=f"{reason}.*fetch-restic --arch amd64`, and copy .* to {one.restic} on one"):
        await one.program()
    assert [name for name in os.listdir(one.restic) if not name.startswith(".")] == []
    server.files = good
    assert CliRunner().invoke(fetch_restic, ["--arch", "amd64", str(one.restic)]).output == f"{one.restic / NAME}\n"
    server.files = {}
    assert (await one.program()).read_bytes() == PROGRAMS["amd64"]


async def test_an_interrupted_download_is_resumed(add, server):
    one, server.breaks = await add("one"), [1000]
    with pytest.raises(KairosError, match="the connection ended"):
        await one.program()
    assert (await one.program()).read_bytes() == PROGRAMS["amd64"]
    assert server.asked_for(NAME)[-1]["Range"] == "bytes=1000-"


async def test_the_environment_of_tests_forbids_the_download(add, server, monkeypatch):
    monkeypatch.setattr(release, "RELEASES", server.url)
    monkeypatch.setenv(release.VARIABLE, ISOLATED[release.VARIABLE])
    with pytest.raises(KairosError, match="turned off by KAIROS_RESTIC_URL=off"):
        await (await add("one")).program()
    assert not server.asked


async def test_a_mirror_with_a_password_is_refused_without_showing_it(add, server, monkeypatch):
    monkeypatch.setenv(release.VARIABLE, server.url.replace("//", "//user:secret@"))
    with pytest.raises(KairosError, match="without a login") as raised:
        await (await add("one")).program()
    assert "secret" not in str(raised.value)


async def test_a_cpu_without_a_pinned_file_needs_the_setting(add, monkeypatch):
    monkeypatch.setattr(release, "this_arch", lambda: "riscv64")
    with pytest.raises(KairosError, match=r"no restic for riscv64 .* set p2p\.volumes\.restic"):
        await (await add("one")).program()


def test_the_check_saves_nothing_and_fails_without_the_file(server, tmp_path):
    arguments = ["--arch=amd64", "--check", "--json", str(tmp_path)]
    assert json.loads(CliRunner().invoke(fetch_restic, arguments).output) == {"version": "0.18.1", "files": []}
    assert not list(tmp_path.iterdir())
    server.files.clear()
    assert "404" in str(CliRunner().invoke(fetch_restic, arguments).exception)


async def test_a_machine_gets_the_restic_that_a_restore_has_uploaded(add, server):
    laptop, node = await add("laptop"), await add("node")
    packed = PACKED["amd64"]
    uploads = laptop.jobs["volumes"].parts().transfers.blobs
    await uploads.upload(Blob(release.SHA256["amd64"], len(packed)), 0, packed)
    assert ((await node.program()).read_bytes(), server.asked) == (PROGRAMS["amd64"], [])
