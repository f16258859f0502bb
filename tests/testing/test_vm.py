"""The parts of the VM lab that run without a VM: host requirements, link settings and the QEMU protocol."""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from kairos_testing.lab import LabError
from kairos_testing.vm import requirements
from kairos_testing.vm.bundle import add_kit
from kairos_testing.vm.cable import Cable
from kairos_testing.vm.channel import Channel
from kairos_testing.vm.requirements import check_requirements, has_kvm

Reply = Callable[[dict[str, Any]], bytes]


@asynccontextmanager
async def served(path: Path, reply: Reply) -> AsyncIterator[Channel]:
    """A channel to a server that answers each request with these bytes."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connections.append(asyncio.current_task())
        writer.write(b'{"QMP": {"version": {}}}\n')
        while line := await reader.readline():
            writer.write(reply(json.loads(line.lstrip(b"\xff"))))
        writer.close()
        await writer.wait_closed()

    connections: list[asyncio.Task[Any] | None] = []
    server = await asyncio.start_unix_server(serve, path)
    channel = Channel(path)
    await channel.open()
    try:
        yield channel
    finally:
        channel.close()
        await asyncio.gather(*[connection for connection in connections if connection is not None])
        server.close()
        await server.wait_closed()


def line(**answer: Any) -> bytes:
    return json.dumps(answer).encode() + b"\n"


async def test_a_qemu_response_is_found_after_greetings_and_events(tmp_path: Path) -> None:
    async with served(tmp_path / "monitor", lambda _: line(event="RESET") + line(**{"return": {"a": 1}})) as channel:
        assert await channel.ask("query") == {"a": 1}


async def test_a_qemu_error_names_the_command_and_the_reason(tmp_path: Path) -> None:
    refusal = line(error={"class": "CommandNotFound", "desc": "there is no such command"})
    async with served(tmp_path / "monitor", lambda _: refusal) as channel:
        with pytest.raises(LabError, match="query: there is no such command"):
            await channel.ask("query")


async def test_concurrent_qemu_requests_get_their_own_responses(tmp_path: Path) -> None:
    async with served(tmp_path / "guest", lambda asked: line(**{"return": asked["arguments"]["n"]})) as channel:
        assert await asyncio.gather(*[channel.ask("echo", n=number) for number in range(20)]) == list(range(20))


async def test_connecting_to_the_qemu_guest_agent_skips_truncated_and_stale_responses(tmp_path: Path) -> None:
    def reply(asked: dict[str, Any]) -> bytes:
        stale = b'{"return": {"pid": 1' + b"\n" + line(**{"return": 7})
        return stale + b"\xff" + line(**{"return": asked["arguments"]["id"]})

    async with served(tmp_path / "guest", reply) as channel:
        await channel.synchronise(5)


async def test_a_late_response_is_not_taken_for_that_of_the_next_request(tmp_path: Path) -> None:
    answers = []

    def reply(asked: dict[str, Any]) -> bytes:
        answers.append(line(**{"return": asked["execute"], "id": asked["id"]}))
        return b"".join(answers) if asked["execute"] == "next" else b""

    async with served(tmp_path / "guest", reply) as channel:
        with pytest.raises(LabError, match="no answer"):
            await channel.ask("slow", timeout=0.05)
        assert await channel.ask("next") == "next"


async def test_a_request_without_a_response_times_out(tmp_path: Path) -> None:
    async with served(tmp_path / "guest", lambda _: b"") as channel:
        with pytest.raises(LabError, match=r"no answer to the command query within 0\.05 s"):
            await channel.ask("query", timeout=0.05)
        with pytest.raises(LabError, match=r"does not answer within 0\.05 s"):
            await channel.synchronise(0.05)


async def test_the_error_for_a_powered_off_machine_names_the_machine(tmp_path: Path) -> None:
    channel = Channel(tmp_path / "guest")
    with pytest.raises(LabError, match="cannot connect to the socket guest"):
        await channel.open()
    with pytest.raises(LabError, match=f"{tmp_path.name} is switched off"):
        await channel.ask("query")


@pytest.mark.parametrize(("flags", "has"), [("fpu vmx sse2", os.access("/dev/kvm", os.W_OK)), ("fpu sse2", False)])
def test_kvm_needs_cpu_support_as_well_as_the_device(tmp_path: Path, flags: str, has: bool) -> None:
    cpuinfo = tmp_path / "cpuinfo"
    cpuinfo.write_text(f"processor\t: 0\nvmx flags\t: x\nflags\t\t: {flags}\n")
    assert has_kvm(cpuinfo) is has


def test_missing_programs_are_named_with_their_packages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(requirements.os, "geteuid", lambda: 0)
    monkeypatch.setattr(requirements.platform, "machine", lambda: "x86_64")
    monkeypatch.setattr(requirements.shutil, "which", lambda program: None if "qemu" in program else f"/bin/{program}")
    with pytest.raises(
        LabError, match=r"qemu-system-x86_64, qemu-img\. Install them: apt-get install qemu-system-x86 "
    ):
        check_requirements()


def test_a_non_root_user_is_told_to_use_sudo(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(requirements.os, "geteuid", lambda: 1000)
    monkeypatch.setattr(requirements.platform, "machine", lambda: "x86_64")
    with pytest.raises(LabError, match=r"Run the tests with sudo"):
        check_requirements()


def test_the_vm_network_script_reads_delay_jitter_and_loss_from_kernel_parameters() -> None:
    script = (Path(requirements.__file__).with_name("root") / "usr/local/sbin/lab-link").read_text()
    words = dict(
        word.removeprefix("lab.").split("=") for word in Cable(delay_ms=20, jitter_ms=5, loss=1).words().split()
    )
    assert words == {"delay": "20ms", "jitter": "5ms", "loss": "1%"}
    assert all(f"$(value {word})" in script for word in words)


@pytest.mark.parametrize(
    ("cable", "said"),
    [
        ({"jitter_ms": 1}, "a delay of 0 ms with a jitter of 1 ms"),
        ({"delay_ms": 20, "jitter_ms": -1}, "a jitter of -1 ms"),
        ({"delay_ms": -1}, "a delay of -1 ms"),
        ({"loss": 101}, "a loss of 101 %"),
        ({"loss": -1}, "a loss of -1 %"),
    ],
)
def test_invalid_delay_jitter_or_loss_is_rejected(cable: dict[str, int], said: str) -> None:
    with pytest.raises(LabError, match=said):
        Cable(**cable)


def test_the_test_kit_is_added_to_the_vm_disk_unless_the_project_provides_it(tmp_path: Path) -> None:
    add_kit(tmp_path)
    fake = tmp_path / "kairos_testing/k3s/__main__.py"
    assert "def main(" in fake.read_text()
    fake.write_text("of a project")
    add_kit(tmp_path)
    assert fake.read_text() == "of a project"
