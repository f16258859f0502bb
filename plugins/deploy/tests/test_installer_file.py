"""The file of `kairos init --installer`. tests/system/deploy/test_without_ssh.py runs it on machines."""

import os
import subprocess
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from kairos_deploy.config_file import ConfigFile, default_path
from kairos_deploy.installer import writing
from kairos_deploy.installer.config_files import allow_start, forbid_start, write_config
from kairos_deploy.installer.contents import DAY, START_DAYS, Cluster, pack_installer, read_cluster

from kairos_app.api.clusters import known_clusters
from kairos_app.cli import kairos
from kairos_app.cli.kubectl.exec_entry import credential_file
from kairos_app.doctor.config_summary import summarize_config
from kairos_core.host.files import read_documents
from kairos_testing.agents import Network

NOW = 2e9
CLUSTER = Cluster(config="p2p: {}  # Zoë's\n", written=NOW, may_start_until=NOW + DAY)


@pytest.fixture(autouse=True)
def archives(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, Path]:
    """Small files in place of the archives, whose build takes a minute."""
    found = {arch: tmp_path / f"archive-{arch}" for arch in ("amd64", "arm64")}
    for path in found.values():
        path.write_bytes(bytes(range(256)) * 50)

    async def prepare(_scratch: Path) -> dict[str, Path]:
        return found

    monkeypatch.setattr(writing, "_prepare_archives", prepare)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("KAIROS_OPERATOR_KEY", str(tmp_path / "operator.key"))
    return found


def init(*arguments: object) -> Result:
    return CliRunner().invoke(kairos, ["init", "--engine=kubeadm", *map(str, arguments)], catch_exceptions=False)


def first_error(directory: Path, content: bytes, shell: str) -> str:
    """Run an installer with an argument, which it refuses right after its checksum, and before any change."""
    (directory / "my installer").write_bytes(content)
    done = subprocess.run([shell, "my installer", "x"], cwd=directory, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout, done.stderr.count("\n")) == (1, "", 1), done.stderr
    return done.stderr


@pytest.mark.parametrize("shell", ["sh", "bash"])
@pytest.mark.parametrize(
    "damage",
    [
        pytest.param(lambda content: content[:-1], id="last byte missing"),
        pytest.param(lambda content: content[:1000], id="cut in the script"),
        pytest.param(lambda content: content + b"\n", id="one byte more"),
        pytest.param(lambda content: content.replace(b"\xfe\xff", b"\xfe\xfe", 1), id="one bit"),
        pytest.param(lambda content: content.replace(b"rm -rf", b"rm -rg"), id="one bit of the script"),
        pytest.param(lambda content: content.replace(b"\n", b"\r\n"), id="CRLF"),
        pytest.param(lambda content: content.decode(errors="replace").encode(), id="saved as text"),
    ],
)
def test_a_damaged_installer_is_refused(
    tmp_path: Path, archives: dict[str, Path], damage: Callable[[bytes], bytes], shell: str
) -> None:
    content = pack_installer(CLUSTER, archives)
    assert "takes no arguments" in first_error(tmp_path, content, shell)
    assert "is damaged, so nothing was changed" in first_error(tmp_path, damage(content), shell)


def test_an_installer_in_a_pipe_asks_to_be_saved(tmp_path: Path, archives: dict[str, Path]) -> None:
    content = pack_installer(CLUSTER, archives)
    done = subprocess.run(["sh", "-s", "x"], input=content, cwd=tmp_path, capture_output=True, check=False)
    assert (done.returncode, done.stderr) == (1, b"Error: save this file on the machine, and run: sudo sh FILE\n")


def test_init_writes_a_private_installer_with_the_clusters_file(tmp_path: Path) -> None:
    result = init("--installer", tmp_path / "home.sh")
    cluster = read_cluster(tmp_path / "home.sh")
    assert cluster.config == default_path().read_text()
    assert (tmp_path / "home.sh").stat().st_mode & 0o777 == 0o600
    assert "sudo sh home.sh" in result.stderr
    assert result.stderr.endswith("get-kubeconfig --merge --timeout 10m\n")


def test_an_installer_starts_a_cluster_only_in_its_first_days_and_by_a_clock_that_was_set(tmp_path: Path) -> None:
    init("--installer", tmp_path / "home.sh")
    cluster = read_cluster(tmp_path / "home.sh")
    days = (-400, -0.5, 0, START_DAYS - 0.1, START_DAYS + 0.1, 1000)
    assert [day for day in days if cluster.may_start(time.time() + day * DAY)] == [-0.5, 0, START_DAYS - 0.1]


def deploy() -> None:
    ConfigFile.read(default_path()).mark_deployed()


def get_kubeconfig() -> None:
    file = credential_file(known_clusters()["kairos"])
    file.parent.mkdir(parents=True, exist_ok=True)
    file.touch()


def wait_a_month() -> None:
    os.utime(default_path(), (0, time.time() - 30 * DAY))


@pytest.mark.parametrize("event", [deploy, get_kubeconfig, wait_a_month])
def test_an_installer_for_a_cluster_that_may_exist_only_joins(tmp_path: Path, event: Callable[[], None]) -> None:
    def may_start(*options: str) -> bool:
        (tmp_path / "home.sh").unlink(missing_ok=True)
        assert init("--installer", tmp_path / "home.sh", *options).exit_code == 0
        return read_cluster(tmp_path / "home.sh").may_start(time.time())

    init()
    assert (may_start(), may_start("--join")) == (True, False)
    event()
    assert (may_start(), may_start("--no-join")) == (False, True)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("--installer DIR/archive-amd64", "already exists"),
        ("--installer DIR/absent/home.sh", "is not a directory"),
        ("--installer DIR/home.sh --cloud-init", "cannot be combined"),
        ("--installer DIR/home.sh --join", "needs the file of an existing cluster"),
    ],
)
def test_a_refused_init_writes_nothing(tmp_path: Path, arguments: str, message: str) -> None:
    before = set(tmp_path.rglob("*"))
    result = init(*arguments.replace("DIR", str(tmp_path)).split())
    assert result.exit_code
    assert message in result.stderr
    assert set(tmp_path.rglob("*")) == before


def test_only_a_newer_installer_replaces_a_machines_file_and_keeps_a_private_copy(tmp_path: Path) -> None:
    file = tmp_path / "kairos.yaml"
    newer = replace(CLUSTER, config="newer", written=NOW + 60)
    assert list(write_config(tmp_path, CLUSTER)) == [f"wrote {file}"]
    assert list(write_config(tmp_path, CLUSTER)) == []
    list(write_config(tmp_path, newer))
    assert list(write_config(tmp_path, CLUSTER)) == [f"kept {file}, which is newer than this installer"]
    saved = {path.name: (path.read_text(), path.stat().st_mode & 0o777) for path in tmp_path.glob("kairos.*")}
    assert saved == {"kairos.yaml": ("newer", 0o600), "kairos.yaml.before-deploy": (CLUSTER.config, 0o600)}


def test_a_machine_only_joins_until_an_installer_may_start_the_cluster(tmp_path: Path) -> None:
    def nodes_to_start() -> int:
        return summarize_config(read_documents([tmp_path])).nodes_to_start

    (tmp_path / "kairos.yaml").write_text(Network.new(1).cloud_config())
    assert list(forbid_start(tmp_path, has_quorum=True))
    assert not list(forbid_start(tmp_path, has_quorum=True))
    assert nodes_to_start() == 1000
    assert list(allow_start(tmp_path))
    assert nodes_to_start() == 1


def test_without_a_quorum_in_the_token_a_joining_machine_is_a_worker(tmp_path: Path) -> None:
    list(forbid_start(tmp_path, has_quorum=False))
    assert (tmp_path / "kairos_join.yaml").read_text().endswith("\np2p:\n  role: worker\n")
