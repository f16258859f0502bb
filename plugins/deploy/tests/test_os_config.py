"""`kairos init --os-bundle`."""

from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner
from kairos_deploy.config_file import ConfigFile, default_path

from kairos_app.cli import kairos
from kairos_testing.agents import Network

IMAGE = "registry.example:5000/kairos-bundle:1"
KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5"


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("KAIROS_OPERATOR_KEY", str(tmp_path / "operator.key"))
    monkeypatch.setenv("KAIROS_K3S_CHANNEL_URL", "http://127.0.0.1:9")


def init(*options, bundle=IMAGE):
    return CliRunner().invoke(kairos, ["init", f"--os-bundle={bundle}", *options], catch_exceptions=False)


def write_file(more):
    default_path().parent.mkdir(exist_ok=True)
    default_path().write_text(f"p2p:\n  network_token: {Network.new(3).token}\n{more}")


def test_the_cloud_config_is_complete_and_has_the_network_of_the_laptops_file(tmp_path):
    (tmp_path / ".ssh").mkdir()
    (tmp_path / ".ssh/id_ed25519.pub").write_text(f"{KEY} me@laptop\n")
    text = init("--masters=3").stdout
    document = yaml.safe_load(text)
    assert text.startswith("#cloud-config\n")
    assert document["users"] == [{"name": "kairos", "groups": ["admin"], "ssh_authorized_keys": [KEY]}]
    assert (document["bundles"], document["fail_on_bundles_errors"]) == ([{"targets": [f"run://{IMAGE}"]}], True)
    printed = ConfigFile.parse(Path("printed"), text)
    assert printed.summary.network == ConfigFile.read(default_path()).summary.network
    assert (printed.summary.masters, printed.summary.warnings, printed.install_setting("version")) == (3, (), "")
    assert init(bundle=f"docker://{IMAGE}").stdout == text


def test_the_os_settings_of_an_existing_file_are_kept():
    write_file("install: {device: /dev/sdb}\nusers: [{name: kairos, passwd: x}]\nbundles: [{targets: [other]}]")
    result = init("--join", bundle="/oem/bundle.tar")
    document = yaml.safe_load(result.stdout)
    assert document["install"] == {"device": "/dev/sdb"}
    assert document["users"] == [{"name": "kairos", "passwd": "x", "groups": ["admin"]}]
    assert document["bundles"] == [{"targets": ["other"]}, {"targets": ["run:///oem/bundle.tar"], "local_file": True}]
    assert document["p2p"]["minimum_nodes"] == 1000
    assert "Warning" not in result.stderr


def test_the_erased_disk_a_missing_login_and_a_pinned_version_get_warnings():
    warnings = init("--k3s-version=v1.34.3+k3s1").stderr
    assert all(text in warnings for text in ("erases a disk", "nobody can log in", "remove k3s.install.version"))


@pytest.mark.parametrize("bundle", ["", "https://example.org/b", "dist/bundle.tar", "./b", "a b", "a\nb: c", "Upper"])
def test_an_invalid_address_creates_no_cluster(bundle):
    assert (init(bundle=bundle).exit_code, default_path().exists()) == (2, False)


@pytest.mark.parametrize("more", ["users: [kairos]", "users: 3", "bundles: x", "install: true"])
def test_a_file_that_the_os_cannot_read_gets_one_error(more):
    write_file(more)
    result = init()
    assert (result.exit_code, result.stdout) == (1, "")
    assert "the Kairos OS cannot read" in result.stderr


def test_values_keep_their_spelling_and_those_that_the_os_would_change_are_named():
    lines = (
        "COUNTRY: NO",
        "enabled: yes",
        "START: 12:30",
        "DAY: 2024-13-45",
        "HASH: '12e34'",
        "PORT: 80",
        "LEVEL: 1.10",
    )
    environment = "".join(f"      {line}\n" for line in lines)
    stages = f"stages:\n  boot:\n  - environment:\n{environment}    files:\n    - permissions: 0644\n"
    write_file(f"  network_id: 007\nusers: [{{name: kairos, passwd: 012345}}]\ninstall: {{auto: no}}\n{stages}")
    result = init()
    assert all(text in result.stdout for text in ("network_id: 007\n", "passwd: 012345\n", stages))
    [warning] = (line for line in result.stderr.splitlines() if line.startswith("Warning"))
    assert ": p2p.network_id, users[0].passwd, stages.boot[0].environment.LEVEL. " in warning
    assert "12345" not in result.stderr


def test_a_user_who_shares_an_anchor_does_not_become_an_administrator():
    write_file("users: [{name: kairos, groups: &groups [audio]}, {name: guest, groups: *groups}]")
    assert [each["groups"] for each in yaml.safe_load(init().stdout)["users"]] == [["audio", "admin"], ["audio"]]


def test_only_the_booleans_of_kairos_are_spelled_out_because_the_os_would_make_text_of_them():
    write_file("  disable_dht: yes\n  network_id: no\n  vpn: {create: On}\nk3s: {enable: yes, env: {COUNTRY: NO}}")
    text = init().stdout
    assert all(f" {each}\n" in text for each in ("disable_dht: true", "create: true", "enable: true", "COUNTRY: NO"))
    quoted = text.replace("network_id: no", 'network_id: "no"').replace("COUNTRY: NO", 'COUNTRY: "NO"')
    assert ConfigFile.parse(Path("from the OS"), quoted).summary.network_id == "no"
