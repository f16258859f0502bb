"""`kairos install` and `kairos uninstall` on an image directory, where files are written but nothing is started."""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from kairos_app.cli import kairos
from kairos_app.cli.agent.uninstall import _stop_without_kairos
from kairos_app.install.definition import read_record
from kairos_core.crypto.token import format_token, new_token

TOKEN = format_token(new_token(lambda alphabet: alphabet[3]))
PROGRAM = Path(sys.executable).with_name("kairos")
UNIT = "etc/systemd/system/kairos.service"


def run(*arguments: str, answer: str = "") -> Result:
    return CliRunner().invoke(kairos, arguments, input=answer)


@pytest.fixture
def image(tmp_path: Path) -> Path:
    """An image with systemd, a configuration, and Kairos at the same path as on this machine."""
    root = tmp_path / "image"
    for path in (root / "usr/lib/systemd/systemd", root / PROGRAM.relative_to("/"), root / "etc/kairos/kairos.yaml"):
        path.parent.mkdir(parents=True)
        path.touch(0o600)
    (root / "etc/kairos/kairos.yaml").write_text(f"#cloud-config\np2p:\n  network_token: {TOKEN}\n")
    return root


def service_files(root: Path) -> dict[str, Path]:
    """Return the files of the service."""
    places = ("etc/systemd", "etc/kairos/agent.env", "etc/init.d", "etc/runlevels")
    found = [
        path
        for place in places
        for path in ([root / place] if (root / place).is_file() else root.glob(f"{place}/**/*"))
    ]
    return {str(path.relative_to(root)): path for path in found if path.is_file() or path.is_symlink()}


@pytest.mark.parametrize(
    ("block", "path", "setting"),
    [
        ("write_files: [{path: PATH}]", "/etc/rancher/k3s/registries.yaml", "k3s.registries"),
        ("stages: {boot: [{files: [{path: PATH}]}]}", "/var/lib/rancher/k3s/server/manifests/a.yaml", "p2p.files"),
        ("write_files: [{path: PATH}]\nk3s: {args: [--resolv-conf=PATH]}", "/etc/pods.conf", "p2p.files"),
    ],
)
def test_install_refuses_a_file_for_kubernetes_that_nothing_has_written(image: Path, block, path, setting) -> None:
    (image / "etc/kairos/more.yaml").write_text(block.replace("PATH", path))
    result = run("install", "--root", str(image))
    assert (result.exit_code, service_files(image)) == (1, {})
    assert f"block {block.partition(':')[0]}. Move its content to {setting}," in result.stderr
    (image / path[1:]).parent.mkdir(parents=True, exist_ok=True)
    (image / path[1:]).touch()
    assert run("install", "--root", str(image)).exit_code == 0


def test_install_warns_of_other_unwritten_files_except_on_the_kairos_os(image: Path) -> None:
    (image / "etc/kairos/more.yaml").write_text("write_files: [{path: /etc/motd}, 5]\nstages: {boot: text}")
    result = run("install", "--root", str(image))
    assert (result.exit_code, "/etc/motd does not exist" in result.stderr) == (0, True)
    (image / "etc/kairos-release").touch()
    assert "/etc/motd" not in run("install", "--root", str(image)).stderr


def test_install_writes_and_enables_the_service_and_lists_the_files(image: Path) -> None:
    result = run("install", "--root", str(image))
    assert result.exit_code == 0, result.output
    assert [line for line in result.stdout.splitlines() if line.startswith("wrote")] == [
        f"wrote {image}/etc/kairos/agent.env",
        f"wrote {image}/{UNIT}",
        f"wrote {image}/etc/systemd/system/multi-user.target.wants/kairos.service",
    ]
    assert "starts at the next boot as a service of systemd" in result.stdout
    assert f"ExecStart={PROGRAM} \\\n    start\n" in (image / UNIT).read_text()


def test_install_writes_an_init_script_for_openrc(image: Path) -> None:
    (image / "usr/lib/systemd/systemd").unlink()
    (image / "sbin").mkdir()
    (image / "sbin/openrc-run").touch()
    assert run("install", "--root", str(image)).exit_code == 0
    assert set(service_files(image)) == {"etc/kairos/agent.env", "etc/init.d/kairos", "etc/runlevels/default/kairos"}
    assert os.access(image / "etc/init.d/kairos", os.X_OK)


def test_a_second_install_changes_nothing_unless_the_options_differ(image: Path) -> None:
    run("install", "--root", str(image))
    before = {path: file.lstat().st_mtime_ns for path, file in service_files(image).items()}
    assert run("install", "--root", str(image)).stdout == "nothing to change\n"
    assert {path: file.lstat().st_mtime_ns for path, file in service_files(image).items()} == before
    options = ("--config", "/etc/kairos/kairos.yaml", "--state", "/srv/kairos", "--api", "127.0.0.1:8080")
    result = run("install", "--root", str(image), *options)
    assert result.stdout.startswith(f"wrote {image}/{UNIT}\n")
    agent = read_record((image / UNIT).read_text())
    assert agent is not None
    assert (agent.configs, agent.state, agent.api) == (("/etc/kairos/kairos.yaml",), "/srv/kairos", "127.0.0.1:8080")


def test_service_files_do_not_contain_the_token(image: Path) -> None:
    run("install", "--root", str(image), "--config", "/etc/kairos/kairos.yaml")
    for path, file in service_files(image).items():
        assert TOKEN not in file.read_text() if not file.is_symlink() else True
        assert file.is_symlink() or path == UNIT or file.stat().st_mode & 0o077 == 0


def test_install_rejects_a_broken_configuration_with_the_same_errors_as_validate(image: Path) -> None:
    file = image / "etc/kairos/kairos.yaml"
    file.write_text("p2p:\n  peer: 1\n  minimum_nodes: x\n")
    result = run("install", "--root", str(image))
    assert (result.exit_code, result.stdout) == (1, "")
    assert f"{file}, line 2: p2p.peer is an unknown key; did you mean peers?" in result.stderr
    assert result.stderr.removeprefix("Error: ") in run("validate", str(file)).stderr.replace("Error: ", "")
    assert service_files(image) == {}


@pytest.mark.parametrize(
    ("text", "options", "reason"),
    [
        ("hostname: node-1\n", (), "no p2p block"),
        (f"p2p: {{network_token: {TOKEN}}}\n", ("--api", "nonsense"), "--api: "),
        (f"p2p: {{network_token: {TOKEN}}}\n", ("--config", "kairos.yaml"), "must be absolute"),
        (f"p2p: {{network_token: {TOKEN}}}\n", ("--config", "/missing.yaml"), "cannot be read: No such file"),
    ],
    ids=["no network", "address", "relative", "missing"],
)
def test_kairos_install_rejects_a_configuration_that_kairos_start_would_reject(
    image: Path, text: str, options: tuple[str, ...], reason: str
) -> None:
    (image / "etc/kairos/kairos.yaml").write_text(text)
    result = run("install", "--root", str(image), *options)
    assert result.exit_code == 1
    assert reason in result.stderr
    assert service_files(image) == {}


def test_install_keeps_other_users_from_reading_the_token(image: Path) -> None:
    file = image / "etc/kairos/kairos.yaml"
    file.chmod(0o644)
    result = run("install", "--root", str(image))
    assert file.stat().st_mode & 0o777 == 0o640
    assert "every user can read" not in result.stderr
    assert TOKEN not in result.output


def _doctor_findings(file: Path, *checks: str) -> list[tuple[str, str]]:
    findings = json.loads(run("doctor", "--json", "--config", str(file)).stdout)
    return [(each["message"], each["remedy"]) for each in findings if each["check"] in checks]


@pytest.mark.parametrize(
    ("mode", "more", "is_warned"),
    [
        (0o600, "", False),
        (0o640, "", False),
        (0o644, "", True),
        (0o644, "k3s: {env: {K3S_TOKEN: hush-hush}, args: ['--agent-token hush-hush-too']}\n", True),
    ],
)
def test_install_and_doctor_give_the_same_warning_about_a_readable_file_on_a_read_only_disk(
    image: Path, monkeypatch: pytest.MonkeyPatch, mode: int, more: str, is_warned: bool
) -> None:
    file = image / "etc/kairos/kairos.yaml"
    file.write_text(file.read_text() + more)
    file.chmod(mode)
    monkeypatch.setattr("kairos_app.cli.agent.install.make_private", lambda *_: None)
    [(message, remedy)] = _doctor_findings(file, "secrecy")
    stderr = run("install", "--root", str(image)).stderr
    assert (f"Warning: {message}. To fix it: {remedy}\n" in stderr) is is_warned
    assert ("Warning" in stderr) is is_warned
    assert "hush" not in message + stderr


def test_install_and_doctor_report_the_same_configuration_warnings_and_errors(image: Path) -> None:
    file = image / "etc/kairos/kairos.yaml"
    good = file.read_text()
    file.write_text(good + "k3s-agent: {embedded_registry: true}\n")
    warnings = [message for message, _ in _doctor_findings(file, "configuration")]
    stderr = run("install", "--root", str(image)).stderr
    assert warnings
    assert [line.removeprefix("Warning: ") for line in stderr.splitlines()] == warnings
    file.write_text(good + "  unheard_of: 1\n  loglevel: loud\n")
    errors = [message for message, _ in _doctor_findings(file, "configuration")]
    assert len(errors) == 2
    stderr = run("install", "--root", str(image)).stderr
    assert [error for error in errors if error not in stderr] == []


def test_install_warns_about_conflicts_with_an_upstream_kairos_image(image: Path) -> None:
    for path, text in {
        "run/overlay/etc/.overlay/upper/kairos/kairos.yaml": "",
        "system/providers/agent-provider-kairos": "",
        "etc/systemd/system/k3s.service.d/override.conf": "\n[Service]\nExecStart=\nExecStart=/usr/bin/k3s server \n",
    }.items():
        (image / path).parent.mkdir(parents=True)
        (image / path).write_text(text)
    result = run("install", "--root", str(image))
    assert result.exit_code == 0
    warnings = result.stderr.splitlines()
    assert [line.count("To fix it: ") for line in warnings] == [1, 1, 1]
    assert f"mv {image}/etc/kairos/kairos.yaml {image}/oem/" in warnings[0]
    assert "agent-provider-kairos, starts a second VPN" in warnings[1]
    assert f"{image}/etc/systemd/system/k3s.service.d/override.conf: overrides the Kubernetes command" in warnings[2]


def test_installing_into_an_image_without_a_configuration_gives_only_a_warning(image: Path) -> None:
    (image / "etc/kairos/kairos.yaml").unlink()
    result = run("install", "--root", str(image))
    assert result.exit_code == 0
    assert "the image has no configuration yet" in result.stderr
    assert UNIT in service_files(image)


def test_without_an_init_system_the_error_suggests_kairos_start(image: Path) -> None:
    (image / "usr/lib/systemd/systemd").unlink()
    result = run("install", "--root", str(image))
    assert result.exit_code == 1
    assert "neither systemd nor OpenRC" in result.stderr
    assert "make `kairos start` the entrypoint" in result.stderr


def test_uninstall_restores_the_image_to_its_original_state(image: Path) -> None:
    before = {str(path) for path in image.rglob("*") if path.is_file()}
    run("install", "--root", str(image))
    result = run("uninstall", "--root", str(image))
    assert (result.exit_code, len(result.stdout.splitlines())) == (0, 3)
    assert {str(path) for path in image.rglob("*") if path.is_file()} == before
    assert run("uninstall", "--root", str(image)).stdout == "nothing to remove\n"


RELAY = "etc/systemd/system/kairos-relay.service"


def test_a_relay_is_installed_as_a_separate_service_without_a_configuration(image: Path) -> None:
    (image / "etc/kairos/kairos.yaml").unlink()
    result = run("install", "--relay", "--root", str(image), "--", "--listen", "0.0.0.0:8443")
    assert (result.exit_code, result.stderr) == (0, ""), result.output
    assert "The relay starts at the next boot as a service of systemd" in result.stdout
    assert set(service_files(image)) == {RELAY, "etc/systemd/system/multi-user.target.wants/kairos-relay.service"}
    assert f"ExecStart={PROGRAM} \\\n    relay \\\n    --listen \\\n    0.0.0.0:8443\n" in (image / RELAY).read_text()
    again = run("install", "--relay", "--root", str(image), "--", "--listen", "0.0.0.0:8443")
    assert again.stdout == "nothing to change\n"


def test_agent_and_relay_are_uninstalled_separately(image: Path) -> None:
    run("install", "--root", str(image))
    run("install", "--relay", "--root", str(image))
    result = run("uninstall", "--root", str(image))
    assert "The relay service was not removed. To remove it: kairos uninstall --relay" in result.stdout
    assert RELAY in service_files(image)
    assert len(run("uninstall", "--relay", "--root", str(image)).stdout.splitlines()) == 2
    assert service_files(image) == {}
    assert run("uninstall", "--relay", "--root", str(image)).stdout == "nothing to remove\n"


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (("--relay", "--", "--listen", "nowhere"), "is not an address"),
        (("--relay", "--", "--tls-cert", "/a.pem"), "--tls-cert and --tls-key must be used together"),
        (("--", "--listen", "0.0.0.0:8443"), "accepted only with --relay"),
    ],
)
def test_install_rejects_invalid_relay_options(image: Path, arguments: tuple[str, ...], reason: str) -> None:
    result = run("install", "--root", str(image), *arguments)
    assert result.exit_code == 2
    assert reason in result.stderr
    assert service_files(image) == {}


def test_purge_is_refused_for_an_image_directory(image: Path) -> None:
    assert run("uninstall", "--purge", "--root", str(image)).exit_code == 2


def test_purge_lists_what_it_deletes_and_asks_for_confirmation(tmp_path: Path) -> None:
    state = tmp_path / "state"
    state.mkdir()
    result = run("uninstall", "--purge", "--state", str(state), answer="n\n")
    assert result.exit_code == 1
    assert f"identity, election state and ledger in {state}" in result.stderr
    assert "nothing was changed" in result.stderr
    assert state.is_dir()


@pytest.mark.parametrize(
    ("init", "command"), [("systemctl", "systemctl disable --now k3s"), ("", "rc-service k3s stop")]
)
def test_the_advice_at_a_package_removal_needs_no_kairos(
    init: str, command: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("SUDO_USER", raising=False)
    monkeypatch.setattr("shutil.which", lambda _: init)
    assert _stop_without_kairos("k3s").partition(";")[0] == command
