"""The plan and the question of `deploy --update` before it replaces Kairos, a plugin or a machine's file."""

import io
import os
import subprocess
import tarfile
import time

import pytest
from kairos_deploy.archives import sha256_of
from kairos_deploy.builder.runtime import SITE
from kairos_deploy.config_file import ConfigFile
from kairos_deploy.deployed_builds import record_builds
from kairos_deploy.deployed_files import ANY_MACHINE, DeployedFiles, deployed_mark
from kairos_deploy.facts import CONFIG, Facts
from kairos_deploy.growth import remember
from kairos_deploy.kairos_supply import KairosSupply
from kairos_deploy.machine import Machine
from kairos_deploy.processes import DeployError
from kairos_deploy.replacements import confirm_replacements, describe_changes
from kairos_deploy.ssh import Connection, remote_functions

from kairos_sdk.host.releases import Release
from kairos_testing.agents import Network

NETWORK = Network.new(1)
FIRST = NETWORK.cloud_config()
ALICES = NETWORK.cloud_config(images={"quota_mb": 50000})
BOBS = NETWORK.cloud_config(loglevel="warning")
HOUR = 3600


@pytest.fixture
def path(tmp_path):
    return tmp_path / "kairos.yaml"


@pytest.fixture
async def update(tmp_path, path, monkeypatch):
    """Return a function that checks one machine, from a laptop with Kairos 0.7.0 and the plugin greeter 1.9."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    archive = tmp_path / "kairos-0.7.0-linux-amd64.tar.gz"
    metadata = f"kairos/{SITE}/greeter-1.9.dist-info/METADATA"
    with tarfile.open(archive, "w:gz") as tar:
        for name, content in {"kairos/BUILD": b"0.7.0-b", metadata: b"Name: greeter\nVersion: 1.9\n"}.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    (tmp_path / "SHA256SUMS").write_text(f"{sha256_of(archive)}  {archive.name}\n")
    supply = KairosSupply(Release(str(tmp_path)), (), tmp_path)
    await supply.prepare("amd64")

    def check(*facts, ours=FIRST, theirs=FIRST, yes=False):
        machine = Machine(Connection("n1", tmp_path / "ssh"), 2)
        lines = (("line", line) for line in theirs.splitlines())
        machine.facts = Facts([("machine", "x86_64"), *facts, ("file", CONFIG), *lines])
        confirm_replacements({machine: ConfigFile.parse(path, ours)}, supply, DeployedFiles(path), yes=yes)

    return check


@pytest.mark.parametrize(
    ("fact", "line"),
    [
        (("build", "0.10.0-a"), "Kairos would go back from 0.10.0-a to 0.7.0-b"),
        (("plugin", "greeter-1.10.dist-info"), "the plugin greeter would go back from 1.10 to 1.9"),
    ],
)
def test_an_older_program_is_named_and_needs_consent(update, fact, line, capsys):
    with pytest.raises(DeployError, match=r"nothing was changed.*--release.*add --yes"):
        update(fact)
    update(fact, yes=True)
    assert capsys.readouterr().out.count(line) == 2


@pytest.mark.parametrize("build", ["", "0.6.0-z", "0.7.0rc1-z", "0.7.0-z", "\x1b[2J"])
def test_an_upgrade_and_a_plugin_that_stays_need_no_consent(update, build, capsys):
    update(("build", build), ("plugin", "greeter-1.8.dist-info"), ("plugin", "other-5.dist-info"))
    assert "go back" not in capsys.readouterr().out


def test_an_edit_on_the_only_laptop_needs_no_consent(update, path, capsys):
    ConfigFile.parse(path, FIRST).save()
    update(ours=BOBS)
    assert "+ p2p.loglevel: warning" in capsys.readouterr().out


def test_a_colleagues_edit_is_shown_and_needs_consent(update, path, capsys):
    DeployedFiles(path).record({"n1": FIRST})
    with pytest.raises(DeployError, match=f"copy them from n1:{CONFIG} to {path}"):
        update(theirs=ALICES)
    assert "- p2p.images.quota_mb: 50000" in capsys.readouterr().out


def test_a_setting_that_a_colleague_has_removed_does_not_return_unasked(update, path):
    ConfigFile.parse(path, FIRST).save()
    DeployedFiles(path).record({ANY_MACHINE: BOBS, "n1": BOBS, "n2": FIRST})
    with pytest.raises(DeployError, match="may be outdated"):
        update(ours=BOBS, theirs=FIRST)


def test_a_file_from_an_interrupted_run_is_the_laptops_own(path):
    DeployedFiles(path).record({"n1": FIRST, ANY_MACHINE: BOBS})
    assert [DeployedFiles(path).is_own("n1", text, None) for text in (FIRST, BOBS, ALICES)] == [True, True, False]


def test_after_a_deployment_without_a_record_only_a_later_change_needs_consent(update, path):
    config = ConfigFile.parse(path, FIRST)
    config.mark_deployed()
    os.utime(deployed_mark(path), (time.time() - 2 * HOUR,) * 2)
    DeployedFiles(path).record({"n2": FIRST})
    config.mark_deployed()  # n2 was added, which says nothing about n1
    update(("config-age", str(3 * HOUR)), theirs=ALICES)
    with pytest.raises(DeployError, match="may be outdated"):
        update(("config-age", str(HOUR)), theirs=ALICES)


@pytest.mark.parametrize("record", [b"", b"[]", b'{"digests": 1}'])
def test_with_a_damaged_record_any_other_file_needs_consent(update, path, record):
    path.with_name(".kairos.yaml.checksums").write_bytes(record)
    update()
    with pytest.raises(DeployError, match="may be outdated"):
        update(("config-age", "1"), theirs=ALICES)


def test_without_a_record_a_terminal_is_asked(update, monkeypatch):
    asked = []
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    monkeypatch.setattr("kairos_deploy.replacements.confirm", lambda question, **_: asked.append(question))
    update(theirs=ALICES)
    assert asked == ["This computer may be outdated. Replace what the machines have?"]


def test_the_file_of_a_machine_that_a_colleague_has_added_needs_consent(update, path):
    ConfigFile.parse(path, FIRST).save()
    with pytest.raises(DeployError, match="may be outdated"):
        update(theirs=ALICES)


@pytest.mark.parametrize(
    ("ours", "theirs"),
    [
        (BOBS, ALICES),
        (NETWORK.cloud_config(images={"quota_mb": 1000}), ALICES),
        (BOBS, f"{FIRST}# ask Alice first\n"),
    ],
    ids=["another setting", "the same setting", "a comment"],
)
def test_an_edit_that_lacks_a_colleagues_change_needs_consent(update, path, ours, theirs):
    DeployedFiles(path).record({"n1": FIRST})
    with pytest.raises(DeployError, match="may be outdated"):
        update(ours=ours, theirs=theirs)


def test_a_colleagues_build_needs_consent_although_this_computer_has_deployed_others(update):
    record_builds("n1", {"0.8.0-a"})
    record_builds("n2", {"0.10.0-a"})
    with pytest.raises(DeployError, match="may be outdated"):
        update(("build", "0.10.0-a"))


def test_the_changes_show_no_secret():
    old = f"{FIRST}\nusers: [{{passwd: hunter2}}]\nk3s: {{args: [--token=hunter2], env: {{K3S_TOKEN: hunter2}}}}\n"
    lines = describe_changes(old, Network.new(1).cloud_config())
    assert "~ p2p.network_token: *** -> ***" in lines
    assert "- users: ***" in lines
    assert "hunter2" not in str(lines)
    assert "+ p2p.network_token: ***" in describe_changes("a: &a {b: *a}", FIRST)


def test_a_machine_reports_the_versions_of_third_party_plugins_only(tmp_path):
    packages = ("dist-packages/greeter-2.0", "kept/acme_dns-1.1", "dist-packages/kairos_fleet-0.6.0")
    groups = dict.fromkeys((*packages, "dist-packages/kairos_core-0.6.0"), "kairos.plugins")
    for name, group in (groups | {"dist-packages/click-8.1": "console_scripts"}).items():
        info = tmp_path / f"current/lib/python3/{name}.dist-info"
        info.mkdir(parents=True)
        (info / "entry_points.txt").write_text(f"[{group}]\n")
    script = remote_functions() + f"\nROOT={tmp_path}; inspect_kairos\n"
    output = subprocess.run(["sh", "-s"], input=script, capture_output=True, text=True, check=True).stdout
    facts = Facts([line.removeprefix("kairos:").partition("=")[::2] for line in output.splitlines()])
    assert facts.plugin_versions == {"greeter": "2.0", "acme-dns": "1.1"}


def test_the_checksums_and_the_measurements_do_not_replace_each_other(tmp_path):
    config = ConfigFile.parse(tmp_path / "kairos.yaml", FIRST)
    remember(config, {"A": "slow"})
    DeployedFiles(config.path).record({"n1": FIRST})
    assert remember(config, {"B": ""}) == {"A": "slow", "B": ""}
    assert DeployedFiles(config.path).is_own("n1", FIRST, None)


def test_moving_a_key_with_dots_into_its_block_counts_as_a_change() -> None:
    old = Network.new(1).cloud_config()
    lines = describe_changes(f"{old}memory_reserve.enabled: false\n", f"{old}memory_reserve: {{enabled: false}}\n")
    assert "+ memory_reserve.enabled: false" in lines


def with_manifest(*names):
    text = "---\n".join(f"kind: Namespace\nmetadata: {{name: {name}}}\n" for name in names)
    return NETWORK.cloud_config(files=[{"path": "/var/lib/rancher/k3s/server/manifests/a.yaml", "content": text}])


@pytest.mark.parametrize(
    ("theirs", "ours", "line"),
    [
        (with_manifest("blog", "shop"), with_manifest("blog"), "a.yaml lacks: Namespace shop"),
        (NETWORK.cloud_config(retention={"daily": 90}), FIRST, "daily goes down, which deletes up to 83 backups"),
    ],
    ids=["objects", "backups"],
)
def test_a_file_that_deletes_objects_or_backups_counts_them_and_needs_consent(update, theirs, ours, line, capsys):
    update(theirs=ours, ours=theirs)
    with pytest.raises(DeployError, match=r"nothing was changed.*--yes"):
        update(theirs=theirs, ours=ours)
    assert line in "".join(capsys.readouterr())
    update(theirs=theirs, ours=ours, yes=True)
