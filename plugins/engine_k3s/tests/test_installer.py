"""The k3s installer, with a local release server whose k3s is a script that prints a version."""

from __future__ import annotations

import asyncio
import os
import platform
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from kairos_engine_k3s import K3sEngine, ServerSettings, download, installer
from kairos_engine_k3s.binary import PROGRAM
from kairos_engine_k3s.installer import Installer
from kairos_engine_k3s.launch import DATA_DIRECTORY, HOME, LAST_IMPORT
from kairos_engine_k3s.preflight import examine_version
from kairos_engine_k3s.settings import Install

from kairos_core import Attachment, EngineError, EngineState, NodePlan, Role
from kairos_sdk.engine.release_directory import SUMMARY, Summary
from kairos_sdk.host.blocking import in_thread
from kairos_sdk.service.child_process import ChildProcess
from kairos_sdk.service.installed_files import Disk
from kairos_testing.isolation import ISOLATED
from kairos_testing.releases import Releases, served

OLD, NEW = "v1.31.8+k3s1", "v1.32.4+k3s1"


def script(version: str) -> bytes:
    return f'#!/bin/sh\necho "${{0##*/}} version {version} (a562d090)"\n# {"." * 4000}\n'.encode()


@pytest.fixture
def disk(tmp_path: Path) -> Disk:
    return Disk(HOME, tmp_path / "root")


@pytest.fixture
def releases(monkeypatch: pytest.MonkeyPatch) -> Iterator[Releases]:
    for name in ("http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(platform, "machine", lambda: "x86_64")
    monkeypatch.setattr(download, "Timeouts", lambda: Timeouts(pauses=(0.0,)))
    with served() as server:
        for version in (OLD, NEW):
            server.add(version, "k3s", script(version))
        server.redirects["/channels/stable"] = f"https://github.com/k3s-io/k3s/releases/tag/{NEW}"
        yield server


Timeouts = download.Timeouts


def made(disk: Disk, releases: Releases | None = None, **values: Any) -> Installer:
    places = {"url": releases.url, "channel_url": f"{releases.url}/channels"} if releases else {}
    return Installer(Install.checked({**places, **values}), disk)


def there(disk: Disk, version: str, place: str = PROGRAM) -> Path:
    program = disk.path(place)
    program.parent.mkdir(parents=True, exist_ok=True)
    program.write_bytes(script(version))
    program.chmod(0o755)
    return program


def left(disk: Disk) -> set[str]:
    return set(os.listdir(disk.path(PROGRAM).parent))


async def test_the_installer_downloads_a_runnable_k3s_of_the_configured_version(disk: Disk, releases: Releases) -> None:
    installed = await made(disk, releases, version=NEW).provide_program()
    assert Path(installed).read_bytes() == script(NEW)
    assert Path(installed).stat().st_mode & 0o777 == 0o755
    assert disk.state().program == PROGRAM
    assert left(disk) == {"k3s"}


@pytest.mark.parametrize("values", [{"channel": "stable"}, {}])
async def test_the_release_channel_selects_the_k3s_version_to_download(
    values: dict[str, str], disk: Disk, releases: Releases
) -> None:
    installed = await made(disk, releases, **values).provide_program()
    assert Path(installed).read_bytes() == script(NEW)


@pytest.fixture
def public_servers(releases: Releases, monkeypatch: pytest.MonkeyPatch) -> Releases:
    """Allow the default download, and let the local server stand in for GitHub and update.k3s.io."""
    monkeypatch.setattr("kairos_engine_k3s.installer.RELEASES", releases.url)
    monkeypatch.setattr("kairos_engine_k3s.installer.CHANNELS", f"{releases.url}/channels")
    monkeypatch.delenv("KAIROS_PUBLIC_K3S")
    return releases


@pytest.mark.parametrize(("of_masters", "expected"), [("", NEW), (OLD, OLD)])
async def test_by_default_k3s_is_the_clusters_or_the_stable_one(disk, public_servers, of_masters, expected) -> None:
    installer = made(disk)
    installer.upgrader.cluster_version = of_masters
    assert Path(await installer.provide_program()).read_bytes() == script(expected)


async def test_by_default_an_installed_k3s_stays(disk: Disk, public_servers: Releases) -> None:
    program = there(disk, OLD)
    assert await made(disk).provide_program() == str(program)
    assert (program.read_bytes(), public_servers.asked) == (script(OLD), [])


async def test_the_default_channel_does_not_replace_a_lost_k3s_that_has_data(disk, public_servers) -> None:
    disk.path(f"{DATA_DIRECTORY}/server/db").mkdir(parents=True)
    with pytest.raises(EngineError, match="k3s is not installed"):
        await made(disk).provide_program()
    assert public_servers.asked == []
    assert Path(await made(disk, version=OLD).provide_program()).read_bytes() == script(OLD)


async def test_a_source_alone_downloads_nothing(disk: Disk, public_servers: Releases, tmp_path: Path) -> None:
    with pytest.raises(EngineError, match="holds no k3s binary"):
        await made(disk, source=tmp_path).provide_program()
    assert public_servers.asked == []


@pytest.mark.parametrize("mirror", ["", "KAIROS_K3S_URL", "KAIROS_K3S_CHANNEL_URL"])
async def test_the_agent_of_a_test_asks_no_public_server(disk, public_servers, monkeypatch, mirror: str) -> None:
    monkeypatch.setenv("KAIROS_PUBLIC_K3S", ISOLATED["KAIROS_PUBLIC_K3S"])
    if mirror:
        monkeypatch.setenv(mirror, public_servers.url)
    installer = made(disk)
    installer.upgrader.cluster_version = OLD
    with pytest.raises(EngineError, match="k3s is not installed"):
        await installer.provide_program()
    assert public_servers.asked == []


@pytest.mark.parametrize("values", [{}, {"url": "file:///absent", "channel_url": "file:///absent"}])
async def test_the_environment_names_the_mirrors(disk: Disk, releases: Releases, monkeypatch, values) -> None:
    monkeypatch.setenv("KAIROS_K3S_URL", releases.url)
    monkeypatch.setenv("KAIROS_K3S_CHANNEL_URL", f"{releases.url}/channels")
    assert Path(await made(disk, **values).provide_program()).read_bytes() == script(NEW)


async def test_a_mirror_with_a_login_in_the_environment_is_refused_unquoted(disk, releases, monkeypatch) -> None:
    monkeypatch.setenv("KAIROS_K3S_URL", releases.url.replace("://", "://me:hush@"))
    with pytest.raises(EngineError, match="cannot use the mirror in KAIROS_K3S_URL") as caught:
        await made(disk, releases, version=NEW).provide_program()
    assert "hush" not in str(caught.value)


@pytest.mark.parametrize(("of_masters", "expected"), [(OLD, OLD), ("../../other", NEW)])
async def test_a_machine_that_joins_downloads_the_version_of_its_masters_instead_of_the_channels(
    of_masters: str, expected: str, disk: Disk, releases: Releases
) -> None:
    installer = made(disk, releases, channel="stable")
    installer.upgrader.cluster_version = of_masters
    assert Path(await installer.provide_program()).read_bytes() == script(expected)


async def test_a_machine_that_joins_does_not_install_a_newer_minor_version_than_its_masters(
    disk: Disk, releases: Releases
) -> None:
    installer = made(disk, releases, version=NEW)
    installer.upgrader.cluster_version = OLD
    with pytest.raises(EngineError, match="newer than the masters' version"):
        await installer.provide_program()
    assert releases.asked == []


@pytest.mark.parametrize(("values", "is_early"), [({"version": NEW}, True), ({"channel": "stable"}, False)])
async def test_k3s_is_installed_before_the_master_runs_only_if_its_version_is_set(disk, releases, values, is_early):
    await made(disk, releases, **values).provide_early(DATA_DIRECTORY)
    assert disk.path(PROGRAM).exists() is is_early


async def test_only_a_new_node_imports_its_images_before_it_is_ready(disk: Disk, releases: Releases) -> None:
    source = there(disk, NEW, "/media/stick/k3s").parent
    (source / "k3s-airgap-images-amd64.tar").write_text("images")
    installer = made(disk, source=source)
    await installer.provide_program()
    await installer.provide_images(DATA_DIRECTORY)
    last = disk.path(f"{DATA_DIRECTORY}/{LAST_IMPORT}")
    assert (max(last.parent.iterdir()), last.read_text()) == (last, "")
    await installer.note_ready(DATA_DIRECTORY)
    await installer.provide_images(DATA_DIRECTORY)
    assert not last.exists()


async def test_setting_a_release_channel_never_upgrades_an_installed_k3s(disk: Disk, releases: Releases) -> None:
    there(disk, OLD)
    await made(disk, releases, channel="stable").provide_program()
    assert disk.path(PROGRAM).read_bytes() == script(OLD)
    assert releases.asked == []


async def test_a_k3s_of_the_configured_version_is_kept(disk: Disk, releases: Releases) -> None:
    there(disk, NEW, "/usr/bin/k3s")
    assert await made(disk, releases, version=NEW).provide_program() == str(disk.path("/usr/bin/k3s"))
    assert releases.asked == []


async def test_a_wrong_k3s_version_in_usr_local_bin_is_replaced(disk: Disk, releases: Releases) -> None:
    await made(disk, releases, version=OLD).provide_program()
    await made(disk, releases, version=NEW).provide_program()
    assert disk.path(PROGRAM).read_bytes() == script(NEW)
    assert left(disk) == {"k3s"}


async def test_a_wrong_k3s_version_outside_usr_local_bin_is_an_error(disk: Disk, releases: Releases) -> None:
    there(disk, OLD, "/usr/bin/k3s")
    with pytest.raises(EngineError, match=rf"/usr/bin/k3s is k3s v1\.31.*version is {NEW[:5]}.*not change it"):
        await made(disk, releases, version=NEW).provide_program()
    assert not disk.path(PROGRAM).exists()
    assert releases.asked == []


async def test_k3s_is_not_downloaded_without_install_settings(disk: Disk) -> None:
    with pytest.raises(EngineError, match=r"Put the k3s binary.*k3s\.install\.version.*channel.*url.*source"):
        await made(disk).provide_program()


async def test_the_error_for_an_unknown_k3s_version_names_the_version(disk: Disk, releases: Releases) -> None:
    with pytest.raises(EngineError, match=r"404 .*Is there a v9\.9\.9\+k3s1 for this machine \(x86_64\)\?"):
        await made(disk, releases, version="v9.9.9+k3s1").provide_program()
    assert not disk.state().program


async def test_k3s_is_not_installed_without_a_checksum(disk: Disk, releases: Releases) -> None:
    releases.files["/v1.32.4%2Bk3s1/sha256sum-amd64.txt"] = b"<html>sign in to this network</html>"
    with pytest.raises(EngineError, match="has no checksum of k3s, so it cannot be verified"):
        await made(disk, releases, version=NEW).provide_program()
    assert not disk.path(PROGRAM).exists()


async def test_an_interrupted_download_resumes_at_the_next_install_attempt(disk: Disk, releases: Releases) -> None:
    engine = made(disk, releases, version=NEW)
    releases.breaks = [1000, 500]
    with pytest.raises(EngineError, match="resumes it"):
        await engine.provide_program()
    assert left(disk) == {f".k3s.{NEW}.part", f".k3s.{NEW}.part.tag"}
    assert Path(await engine.provide_program()).read_bytes() == script(NEW)
    assert [each["Range"] for each in releases.asked_for("/k3s")] == [None, "bytes=1000-", "bytes=1500-"]


async def test_changing_the_version_deletes_the_old_partial_download(disk: Disk, releases: Releases) -> None:
    releases.breaks = [1000, 500]
    with pytest.raises(EngineError):
        await made(disk, releases, version=OLD).provide_program()
    await made(disk, releases, version=NEW).provide_program()
    assert left(disk) == {"k3s"}


async def test_a_damaged_release_is_not_fetched_again_every_ten_seconds(disk: Disk, releases: Releases) -> None:
    releases.files["/v1.32.4%2Bk3s1/k3s"] = b"damaged" * 100
    engine = made(disk, releases, version=NEW)
    reasons = set()
    for _ in range(3):
        with pytest.raises(EngineError, match=r"is damaged.*after 10 minutes") as caught:
            await engine.provide_program()
        reasons.add(str(caught.value))
    assert len(reasons) == len(releases.asked_for("/k3s")) == 1
    assert left(disk) == set()


async def test_a_damaged_release_is_fetched_again_after_a_while(
    disk: Disk, releases: Releases, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(installer, "AGAIN", 0.0)
    releases.files["/v1.32.4%2Bk3s1/k3s"] = b"damaged" * 100
    engine = made(disk, releases, version=NEW)
    with pytest.raises(EngineError, match="is damaged"):
        await engine.provide_program()
    releases.files["/v1.32.4%2Bk3s1/k3s"] = script(NEW)
    assert Path(await engine.provide_program()).read_bytes() == script(NEW)


async def test_a_binary_that_reports_the_wrong_version_is_rejected(disk: Disk, releases: Releases) -> None:
    releases.files["/v1.32.4%2Bk3s1/sha256sum-amd64.txt"] = b""
    releases.add(NEW, "k3s", script(OLD))
    there(disk, OLD)
    with pytest.raises(EngineError, match=r"/k3s is k3s v1\.31.*, not v1\.32"):
        await made(disk, releases, version=NEW).provide_program()
    assert disk.path(PROGRAM).read_bytes() == script(OLD)
    assert left(disk) == {"k3s"}


async def test_a_binary_that_cannot_run_on_this_machine_is_rejected(disk: Disk, tmp_path: Path) -> None:
    (tmp_path / "k3s").write_bytes(b"\x7fELF of another machine")
    with pytest.raises(EngineError, match="is not a k3s binary for this machine"):
        await made(disk, source=tmp_path / "k3s").provide_program()
    assert left(disk) == set()


async def test_a_local_binary_with_the_wrong_version_is_rejected_until_replaced(disk: Disk, tmp_path: Path) -> None:
    source = tmp_path / "source"
    source.mkdir()
    (source / "k3s").write_bytes(script(OLD))
    engine = made(disk, source=source, version=NEW)
    for _ in range(2):
        with pytest.raises(EngineError, match="next try is after 10 minutes"):
            await engine.provide_program()
    (source / "k3s").write_bytes(script(NEW) + b"# the right one")
    assert await engine.provide_program() == str(disk.path(PROGRAM))


async def test_k3s_is_downloaded_if_only_its_images_are_local(disk: Disk, releases: Releases, tmp_path: Path) -> None:
    source = tmp_path / "source"
    source.mkdir()
    (source / "k3s-airgap-images-amd64.tar.zst").write_bytes(b"images")
    with pytest.raises(EngineError, match=r"holds no k3s .*Add the binary"):
        await made(disk, source=source).provide_program()
    engine = made(disk, releases, source=source, version=NEW)
    await engine.provide_program()
    await engine.provide_images("/data")
    assert disk.path("/data/agent/images/k3s-airgap-images-amd64.tar.zst").read_bytes() == b"images"


async def test_a_directory_from_kairos_fetch_gives_k3s_and_all_images_for_this_cpu(disk: Disk, tmp_path: Path) -> None:
    source = tmp_path / "source"
    files = {
        f"{NEW}/k3s": script(NEW),
        f"{NEW}/k3s-airgap-images-amd64.tar.zst": b"images",
        "amd64/image-shop.tar": b"shop",
        "amd64/._image-shop.tar": b"of macOS",
        "arm64/image-other.tar": b"for another CPU",
        SUMMARY: Summary(engine="k3s", version=NEW, architectures=("amd64", "arm64")).to_bytes(),
    }
    for name, content in files.items():
        (source / name).parent.mkdir(parents=True, exist_ok=True)
        (source / name).write_bytes(content)
    engine = made(disk, source=source)
    await engine.provide_program()
    await engine.provide_images("/data")
    assert disk.path(PROGRAM).read_bytes() == script(NEW)
    assert sorted(each.read_bytes() for each in disk.path("/data/agent/images").glob("*.tar*")) == [b"images", b"shop"]
    disk.remember(running="this")
    await engine.provide_images("/data")
    assert disk.state().running == "this", "k3s restarts only for a new archive"


async def test_k3s_gets_a_cache_of_imports_beside_an_archive_from_kairos(disk: Disk, tmp_path: Path) -> None:
    source = tmp_path / "source"
    source.mkdir()
    (source / "k3s-airgap-images-amd64.tar.zst").write_bytes(b"images")
    cache = disk.path("/data/agent/images/.cache.json")
    await made(disk, source=source).provide_images("/data")
    assert cache.read_bytes() == b""
    cache.write_text("{}")
    await made(disk, source=source).provide_images("/data")
    assert cache.read_text() == "{}"
    cache.unlink()  # an installation without a kept copy, whose source is gone
    await made(disk).provide_images("/data")
    assert cache.exists()


@pytest.mark.parametrize(("name", "has_cache"), [("kairos-upgrade-v1-images.tar.zst", True), ("mine.tar", False)])
async def test_the_archive_of_an_upgrade_gets_a_cache_but_not_that_of_the_user(disk: Disk, name, has_cache) -> None:
    images = disk.path("/data/agent/images")
    images.mkdir(parents=True)
    (images / name).write_bytes(b"images")
    await made(disk).provide_images("/data")
    assert (images / ".cache.json").exists() == has_cache


async def test_no_images_are_installed_without_an_install_directory(disk: Disk) -> None:
    await made(disk).provide_images("/data")
    assert not disk.path("/data").exists()


async def test_cancelling_a_download_does_not_wait_for_a_stalled_server(disk: Disk, releases: Releases) -> None:
    releases.wait = 0.3
    task = asyncio.create_task(made(disk, releases, version=NEW).provide_program())
    await asyncio.to_thread(releases.reached.wait, 10)
    task.cancel()
    await asyncio.wait([task], timeout=0.2)
    assert task.cancelled()


async def test_download_progress_appears_in_the_status_but_not_in_the_log(
    disk: Disk, releases: Releases, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("DEBUG")
    releases.add("v1.32.0+k3s1", "k3s", b"x" * (4 << 20))
    releases.wait = 0.0001
    install = Install.checked({"url": releases.url, "version": "v1.32.0+k3s1"})
    engine = K3sEngine(ServerSettings(install=install), root=disk.root, supervisor=ChildProcess(HOME, disk.root))
    applying = asyncio.create_task(engine.apply(NodePlan(Role.MASTER, "a", Attachment())))
    said = []
    while not applying.done():
        status = await engine.status()
        if status.state is EngineState.STARTING and status.message not in said:
            said.append(status.message)
        await asyncio.sleep(0.002)
    assert applying.exception() is not None, "the file is not executable"
    assert "downloading k3s v1.32.0+k3s1: 2 of 4 MB" in said
    assert said == sorted(said), "it only grows"
    assert len(said) < 12
    assert (await engine.status()).state is EngineState.ABSENT
    assert [each for each in caplog.messages if "downloading" in each] == []


async def test_a_function_run_in_a_thread_returns_its_result_or_exception() -> None:
    with pytest.raises(ZeroDivisionError):
        await in_thread(lambda stopped: 1 // 0)
    assert await in_thread(lambda stopped: stopped.is_set()) is False


@pytest.mark.parametrize("place", [PROGRAM, "/usr/bin/k3s"])
@pytest.mark.parametrize("newer", [NEW, "v1.31.10+k3s1", "v1.31.8+k3s2"])
async def test_a_start_keeps_a_k3s_that_another_tool_has_upgraded(
    newer: str, place: str, disk: Disk, releases: Releases
) -> None:
    there(disk, OLD, place)
    await made(disk, releases, version=OLD).provide_program()
    there(disk, newer, place)
    restarted = made(disk, releases, version=OLD)
    assert Path(await restarted.provide_program()).read_bytes() == script(newer)
    assert (restarted.version_to_run(newer), restarted.upgrader.expected_version()) == (newer, OLD)


@pytest.mark.parametrize("values", [{"version": OLD}, {}])
async def test_a_source_directory_does_not_replace_a_newer_k3s(values: dict[str, str], disk: Disk) -> None:
    source = str(there(disk, OLD, "/opt/release/k3s").parent)
    await made(disk, source=source, **values).provide_program()
    there(disk, NEW)
    assert Path(await made(disk, source=source, **values).provide_program()).read_bytes() == script(NEW)


@pytest.mark.parametrize(("service", "of_masters", "expected"), [("k3s", "", NEW), ("", NEW, NEW), ("", "", OLD)])
async def test_without_a_record_of_the_setting_only_an_unused_k3s_goes_back(
    service: str, of_masters: str, expected: str, disk: Disk, releases: Releases
) -> None:
    there(disk, NEW)
    disk.remember(service=service)
    installer = made(disk, releases, version=OLD)
    installer.upgrader.cluster_version = of_masters
    assert Path(await installer.provide_program()).read_bytes() == script(expected)


@pytest.mark.parametrize("before", [{"version": NEW}, {}])
async def test_a_changed_setting_takes_k3s_back_even_after_a_failed_download(
    before: dict[str, str], disk: Disk, releases: Releases
) -> None:
    await made(disk, releases, **before).provide_program()
    disk.remember(service="k3s")
    releases.breaks = [1000, 500]
    with pytest.raises(EngineError, match="resumes it"):
        await made(disk, releases, version=OLD).provide_program()
    assert Path(await made(disk, releases, version=OLD).provide_program()).read_bytes() == script(OLD)


@pytest.mark.parametrize(("first", "second"), [(OLD, NEW), (NEW, OLD)])
async def test_a_changed_setting_does_not_replace_a_k3s_that_has_been_ready(
    first: str, second: str, disk: Disk, releases: Releases
) -> None:
    installer = made(disk, releases, version=first)
    await installer.provide_program()
    disk.remember(service="k3s")
    await installer.note_ready(DATA_DIRECTORY)
    installer = made(disk, releases, version=second)
    for _ in range(2):
        assert Path(await installer.provide_program()).read_bytes() == script(first)
        assert [each.name for each in await installer.refused_change()] == ["k3s.install.version"]
        disk.path(PROGRAM).unlink()
    there(disk, second)
    assert await installer.refused_change() == []


async def test_a_k3s_that_another_tool_has_downgraded_is_replaced(disk: Disk, releases: Releases) -> None:
    await made(disk, releases, version=NEW).provide_program()
    there(disk, OLD)
    assert Path(await made(disk, releases, version=NEW).provide_program()).read_bytes() == script(NEW)


UNSUPPORTED = "v1.30.14+k3s2"
REFUSAL = r"from 1\.31 on, but not v1\.30\.14"


@pytest.mark.parametrize("origin", ["version", "masters", "source"])
async def test_a_k3s_before_1_31_is_not_installed(origin: str, disk: Disk, releases: Releases) -> None:
    releases.add(UNSUPPORTED, "k3s", script(UNSUPPORTED))
    source = there(disk, UNSUPPORTED, "/opt/release/k3s")
    values = {"version": {"version": UNSUPPORTED}, "masters": {"channel": "stable"}, "source": {"source": str(source)}}
    installer = made(disk, releases, **values[origin])
    installer.upgrader.cluster_version = UNSUPPORTED if origin == "masters" else ""
    with pytest.raises(EngineError, match=REFUSAL):
        await installer.provide_program()
    assert not list(disk.path(PROGRAM).parent.glob("*k3s*"))


@pytest.mark.parametrize("place", [PROGRAM, "/usr/bin/k3s"])
@pytest.mark.parametrize("values", [{}, {"version": UNSUPPORTED}])
async def test_a_k3s_before_1_31_gets_no_first_start_but_keeps_running(
    place: str, values: dict[str, str], disk: Disk
) -> None:
    program = str(there(disk, UNSUPPORTED, place))
    installer = made(disk, **values)
    with pytest.raises(EngineError, match=REFUSAL):
        await installer.provide_program()
    assert [each.code for each in examine_version(installer, program)] == ["k3s-too-old"]
    disk.remember(service="k3s")
    assert await installer.provide_program() == program
    assert not list(examine_version(installer, program))


async def test_a_setting_replaces_a_k3s_before_1_31(disk: Disk, releases: Releases) -> None:
    installer = made(disk, releases, version=OLD)
    assert not list(examine_version(installer, str(there(disk, UNSUPPORTED))))
    assert Path(await installer.provide_program()).read_bytes() == script(OLD)


async def test_an_upgrade_brings_no_k3s_before_1_31_but_a_failed_one_returns_to_it(disk: Disk) -> None:
    there(disk, UNSUPPORTED)
    upgrader = made(disk).upgrader
    await upgrader.stage(OLD, {"k3s": there(disk, OLD, "/opt/release/k3s")})
    await upgrader.switch(OLD)
    with pytest.raises(EngineError, match=REFUSAL):
        await upgrader.stage(UNSUPPORTED, {})
    await upgrader.switch(UNSUPPORTED)
    assert await upgrader.installed() == UNSUPPORTED


@pytest.mark.parametrize(
    ("installed", "wanted", "reason"),
    [("v1.33.6+k3s1", "v1.33.13+k3s1", "needs etcd 3.5.26 first"), ("v1.33.13+k3s1", "v1.33.10+k3s1", "cannot open")],
)
async def test_a_setting_brings_no_etcd_that_must_not_get_the_data(
    installed: str, wanted: str, reason: str, disk: Disk
) -> None:
    there(disk, installed)
    await made(disk, version=installed).provide_program()
    disk.remember(service="k3s", data_directory="/data")
    await made(disk, version=wanted).check_etcd()
    disk.path("/data/server/db/etcd/member").mkdir(parents=True)
    await made(disk, version=installed).check_etcd()
    with pytest.raises(EngineError, match=reason):
        await made(disk, version=wanted).check_etcd()
