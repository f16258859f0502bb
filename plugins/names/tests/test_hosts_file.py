"""Editing a temporary hosts file: the lines that Kairos does not own are always preserved."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from kairos_names.block import with_block
from kairos_names.hosts_file import HostsFile
from kairos_names.job import Names
from kairos_names.settings import NamesSettings, Switch

from kairos_core import NetworkError, Role
from kairos_testing.jobs import FakeJobHost, check_job, running

ORIGINAL = b"127.0.0.1 localhost\r\n# caf\xe9\n::1 localhost"


@pytest.fixture(autouse=True)
def hosts(tmp_path: Path) -> Path:
    for directory in ("etc", "run"):
        (tmp_path / directory).mkdir()
    (tmp_path / "real").write_bytes(ORIGINAL)
    (tmp_path / "etc/hosts").symlink_to(tmp_path / "real")
    return tmp_path / "etc/hosts"


@pytest.fixture
def host(tmp_path: Path) -> FakeJobHost:
    host = FakeJobHost(tmp_path)
    host.me = replace(host.me, address="192.0.2.7", role=Role.WORKER)
    return host


def names(root: Path, *, dns: bool = True) -> Names:
    return Names(Switch(dns=dns), NamesSettings(), root)


async def until(holds: Callable[[], bool]) -> None:
    while not holds():  # noqa: ASYNC110 - a file has no event to wait for
        await asyncio.sleep(0.01)


@settings(derandomize=True, max_examples=60, deadline=None)
@given(st.text("a #\n\r\x85"))
def test_removing_the_kairos_block_restores_the_original_hosts_file(text: str) -> None:
    written = with_block(with_block(text, ["one"]), ["two"])
    assert written == with_block(text, ["two"])
    assert with_block(written, ()) == text


def test_user_lines_inside_or_after_the_kairos_block_are_kept() -> None:
    edited = with_block("first", ["one", "two"]).replace("two", "inside\ntwo") + "last\n"
    assert with_block(with_block(edited, ["three"]), ()) == "first\ninside\nlast\n"


def test_writing_the_hosts_file_preserves_its_symlink_and_mode(tmp_path: Path, hosts: Path) -> None:
    hosts.chmod(0o664)
    first, second = HostsFile(tmp_path), HostsFile(tmp_path)
    first.write(["10.1.0.1 a.kairos"])
    with pytest.raises(NetworkError, match="another Kairos agent"):
        second.write(["10.9.0.1 a.kairos"])
    assert (second.clear(), first.clear()) == (False, True)
    assert (hosts.read_bytes(), hosts.is_symlink(), hosts.stat().st_mode & 0o777) == (ORIGINAL, True, 0o664)


async def test_the_dns_names_job_passes_the_conformance_check_for_jobs(tmp_path: Path) -> None:
    await check_job(lambda: names(tmp_path))


@pytest.mark.parametrize("end", ["no kubernetes", "uninstall", "turned off"])
async def test_the_hosts_file_is_restored_when_names_are_no_longer_needed(
    tmp_path: Path, hosts: Path, host: FakeJobHost, end: str
) -> None:
    host.is_needed = end != "no kubernetes"
    async with running(names(tmp_path), host):
        await until(lambda: b"\n192.0.2.7 node-1.kairos " in hosts.read_bytes())
    assert (b"node-1.kairos" in hosts.read_bytes()) is host.is_needed
    if end == "uninstall":
        assert names(tmp_path, dns=False).remove() == [f"removed the names from {hosts}"]
    elif end == "turned off":
        await names(tmp_path, dns=False).run(host)
    assert hosts.read_bytes() == ORIGINAL


async def test_an_unwritable_hosts_file_is_reported_until_it_is_writable(
    tmp_path: Path, hosts: Path, host: FakeJobHost
) -> None:
    hosts.unlink()
    async with running(job := names(tmp_path), host):
        await until(lambda: any("cannot write the machines' host names" in each.message for each in job.examine()))
        hosts.touch()
        host.stored["names/db"] = ["10.1.0.50"]
        host.wake()
        await until(lambda: [each.verdict for each in job.examine()] == ["ok"])
        assert "10.1.0.50 db.kairos" in hosts.read_text()
