"""`kairos init`, and the pinning of the k3s version in an existing file."""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import IPv4Network
from pathlib import Path
from types import SimpleNamespace

import pytest
import yaml
from click.testing import CliRunner, Result
from kairos_deploy import init_command
from kairos_deploy.config_file import ConfigFile, default_path
from kairos_deploy.deploy_command import deploy
from kairos_deploy.new_config import Choices, new_config

from kairos_app.cli import kairos
from kairos_app.doctor.config_summary import summarize_config
from kairos_core import ConfigError
from kairos_testing.agents import Network
from kairos_testing.releases import Releases, served

VERSION = "v1.99.1+k3s1"
P2P = f"p2p:\n  network_token: {Network.new(3).token}\n"


@pytest.fixture(autouse=True)
def mirror(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Releases]:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("KAIROS_OPERATOR_KEY", str(tmp_path / "operator.key"))
    with served() as releases:
        releases.files["/stable"] = VERSION.encode()
        monkeypatch.setenv("KAIROS_K3S_CHANNEL_URL", releases.url)
        yield releases


def init(*arguments: str) -> Result:
    return CliRunner().invoke(kairos, ["init", *arguments], catch_exceptions=False)


def written() -> ConfigFile:
    config = ConfigFile.read(default_path())
    assert config is not None
    assert config.summary.warnings == ()
    return config


def test_the_generated_config_file_is_private_and_pins_the_stable_k3s_version(tmp_path: Path) -> None:
    assert "recovery phrase" in init().output
    config = written()
    assert (config.summary.nodes, config.summary.masters, config.install_setting("version")) == (3, 1, VERSION)
    assert config.path.stat().st_mode & 0o777 == 0o600
    assert (tmp_path / "operator.key").exists()


@pytest.mark.parametrize("option", ["", "--cluster shop", "--config DIR/own/a.yaml"])
def test_init_ends_with_both_ways_to_a_cluster(tmp_path: Path, option: str) -> None:
    words = option.replace("DIR", str(tmp_path)).split()
    result = init(*words)
    installer, over_ssh = result.stderr.splitlines()[-2:]
    assert installer.endswith(" ".join(["init", *words, "--installer FILE"]))
    assert over_ssh.endswith(" ".join(["deploy", *words, "USER@HOST..."]))
    assert result.stdout == ""


def test_the_file_names_both_mirrors_for_later_upgrades(mirror: Releases) -> None:
    init("--k3s-url=https://mirror.example/k3s")
    assert (written().install.url, written().install.channel_url) == ("https://mirror.example/k3s", mirror.url)


def test_init_never_overwrites_an_existing_config_file() -> None:
    init("--engine=kubeadm")
    before = written().text
    assert "was not changed" in init().output
    assert "--masters is 3, but" in init("--cloud-init", "--masters=3").output
    assert written().text == before


def test_init_saves_its_options_without_contacting_the_k3s_release_server(mirror: Releases) -> None:
    init("--nodes=300", "--masters=5", "--name=edge", "--dns", "--k3s-version=v1.31.1+k3s2")
    config = written()
    assert (config.summary.quorum, config.summary.masters, config.summary.network_id) == (151, 5, "edge")
    assert (config.summary.dns, config.install_setting("version"), mirror.asked) == (True, "v1.31.1+k3s2", [])
    assert "--cluster-cidr=" in config.text


@pytest.mark.parametrize(("options", "has_names"), [((), True), (("--no-dns",), False)])
def test_a_new_cluster_has_names_unless_they_are_turned_off(options: tuple[str, ...], has_names: bool) -> None:
    init("--engine=kubeadm", *options)
    assert written().summary.dns is has_names


def test_the_config_for_a_single_node_does_not_wait_for_a_second_node() -> None:
    init("--nodes=1", "--engine=kubeadm")
    assert written().summary.nodes_to_start == 1
    created = CliRunner().invoke(kairos, ["create-config", "--nodes=1"]).stdout
    assert ConfigFile.parse(Path("created"), created[created.index("#cloud-config") :]).summary.nodes_to_start == 1


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--masters=2"], "Choose an odd number"),
        (["--nodes=2", "--masters=3"], "need at least 3 machines"),
        (["--engine=k0s", "--k3s-version=stable"], "does not apply to the k0s engine"),
        (["--engine=k3z"], "k3z"),
        (["--k3s-version=nightly"], "give an exact version"),
        (["--engine=kubeadm", "--name=a\nb: c"], "not a valid name"),
        (["--release-url=https://mirror.example"], "needs --cloud-init"),
    ],
)
def test_init_with_invalid_options_writes_no_config_file(arguments: list[str], message: str) -> None:
    result = init(*arguments)
    assert result.exit_code
    assert message in result.output
    assert not default_path().exists()


def test_init_asks_only_for_values_that_no_option_provides() -> None:
    with CliRunner().isolation(input="5\n2\n3\n\nlatest\ny\n"):
        chosen = init_command._ask(Choices(name="edge"))
    assert chosen == Choices(nodes=5, masters=3, engine="k3s", k3s_version="latest", name="edge", dns=True)


def test_the_cloud_init_data_embeds_the_config_file_but_keeps_secrets_out_of_commands() -> None:
    init("--engine=kubeadm")
    data = yaml.safe_load(init("--cloud-init", "--release-url=https://mirror.example/a;b/").stdout)
    [file, _rules], [_load, script] = data["write_files"], data["runcmd"]
    assert (yaml.safe_load(file["content"]), file["permissions"]) == (yaml.safe_load(written().text), "0600")
    assert script.startswith("from='https://mirror.example/a;b'\n")
    assert yaml.safe_load(file["content"])["p2p"]["network_token"] not in script


def test_user_data_blocks_the_metadata_service_before_the_installation_and_at_each_boot() -> None:
    init("--engine=kubeadm")
    data = yaml.safe_load(init("--cloud-init").stdout)
    rules = data["write_files"][-1]
    assert "169.254.169.254" in rules["content"]
    assert data["runcmd"] == [f"nft -f {rules['path']} || exit 1", "kairos install\n"]
    assert data["bootcmd"] == [f"test ! -e {rules['path']} || nft -f {rules['path']}"]


def test_the_vpn_subnet_avoids_the_networks_of_the_machines() -> None:
    taken = IPv4Network("10.0.0.0/8")
    subnet = new_config(Path("new"), Choices(nodes=3), avoid=[taken]).summary.vpn_subnet
    assert subnet is not None
    assert not subnet.overlaps(taken)


@pytest.mark.parametrize(
    "section",
    [
        "",
        "k3s:\n    args: [--disable=traefik]\n",
        "k3s:  # masters\n  install:\n    url: https://mirror.example\n",
        "k3s:\n  args: []\n  install:\n    channel: stable\n",
    ],
)
def test_pinning_the_k3s_version_keeps_the_comments_in_the_config_file(section: str) -> None:
    pinned = ConfigFile.parse(Path("file"), f"# mine\n{section}{P2P}").with_k3s_version(VERSION)
    assert (pinned.install_setting("version"), pinned.install_setting("channel")) == (VERSION, "")
    assert pinned.text.startswith("# mine\n")


def test_pinning_k3s_asks_for_a_manual_edit_if_the_yaml_cannot_be_changed_safely() -> None:
    with pytest.raises(ConfigError, match=r"Set k3s\.install\.version to"):
        ConfigFile.parse(Path("file"), f"{P2P}k3s: {{args: [--disable=traefik]}}\n").with_k3s_version(VERSION)


@pytest.mark.parametrize("version", ["v1.34.3", "1.34.3", "1.34.3+k3s1"])
def test_init_takes_a_version_as_upgrade_does(version: str, mirror: Releases) -> None:
    init(f"--k3s-version={version}")
    assert (written().install_setting("version"), mirror.asked) == ("v1.34.3+k3s1", [])
    assert init("--cloud-init", f"--k3s-version={version}").exit_code == 0
    assert "--k3s-version is 1.34.4, but" in init("--cloud-init", "--k3s-version=1.34.4").output


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_config_file_saved_on_windows_gives_the_same_text(encoding: str) -> None:
    init("--engine=kubeadm")
    text = written().text
    default_path().write_bytes(text.replace("\n", "\r\n").encode(encoding))
    assert written().text == text


@pytest.mark.parametrize("nodes", [1, 3])
def test_user_data_starts_no_cluster_once_the_cluster_was_deployed(nodes: int) -> None:
    def nodes_to_start(*options: str) -> int:
        *files, _rules = yaml.safe_load(init("--cloud-init", *options).stdout)["write_files"]
        return summarize_config(sorted((each["path"], each["content"]) for each in files)).nodes_to_start

    assert "needs the file of an existing cluster" in init("--cloud-init", "--join").output
    init("--engine=kubeadm", f"--nodes={nodes}")
    first = written().summary.nodes_to_start
    assert (nodes_to_start(), nodes_to_start("--join")) == (first, 1000)
    written().mark_deployed()
    assert (nodes_to_start(), nodes_to_start("--no-join")) == (1000, first)


def test_the_timeout_of_deploy_is_a_duration() -> None:
    assert deploy.make_context("deploy", ["node", "--timeout=1h30m"]).params["timeout"] == 5400


def test_user_data_is_saved_only_in_a_new_private_file(tmp_path: Path) -> None:
    file = tmp_path / "user-data"
    assert "needs --cloud-init" in init(f"--output={file}").output
    init("--engine=kubeadm")
    assert init("--cloud-init", f"--output={file}").stdout == ""
    assert file.read_bytes() == init("--cloud-init").stdout.encode()
    assert file.stat().st_mode & 0o777 == 0o600
    assert "already exists" in init("--cloud-init", f"--output={file}").output


def test_a_new_cluster_has_a_fixed_vpn_port() -> None:
    init("--engine=kubeadm")
    assert yaml.safe_load(written().text)["p2p"]["vpn"]["port"] == 7376


def fetch(monkeypatch: pytest.MonkeyPatch, text: str, *arguments: str) -> str:
    monkeypatch.setattr(init_command, "fetch_cluster_file", lambda *_, **__: text)
    return init("--from=/mnt/nas", *arguments).output


@pytest.mark.parametrize(("lost", "new", "quorum"), [(3, 1, 1), (5, 2, 2), (1, 3, 2), (1, 1, 1)])
def test_a_lost_cluster_can_start_again_on_another_number_of_machines(monkeypatch, tmp_path, lost, new, quorum) -> None:
    old = new_config(tmp_path / "lost.yaml", Choices(nodes=lost, name="home", k3s_version=VERSION))
    assert "needs at least" not in fetch(monkeypatch, old.text, f"--nodes={new}")
    config = written()
    assert (config.summary.nodes, config.summary.quorum, config.summary.nodes_to_start) == (new, quorum, quorum)
    assert config.summary.network == old.summary.network
    assert (config.summary.network_id, config.install_setting("version")) == ("home", VERSION)
    assert f"quorum for --nodes {new}." in config.text
    assert config.text.count("Start alone") == (new == 1)


def test_a_fetched_file_is_unchanged_and_says_how_many_machines_it_needs(monkeypatch) -> None:
    assert "needs at least 2 machines" in fetch(monkeypatch, P2P)
    assert written().text == P2P


def test_a_file_whose_number_of_machines_cannot_be_changed_is_not_written(monkeypatch) -> None:
    text = yaml.safe_dump(yaml.safe_load(P2P), default_flow_style=True)
    assert "cannot change the number of machines" in fetch(monkeypatch, text, "--nodes=1")
    assert not default_path().exists()


def test_a_drill_keeps_the_live_clusters_file_and_its_advice_selects_the_drill(monkeypatch, tmp_path) -> None:
    init("--engine=kubeadm")
    live = written().text
    assert "add --cluster NAME" in fetch(monkeypatch, P2P, "--yes")
    assert "kairos restore /mnt/nas --cluster drill" in fetch(monkeypatch, P2P, f"--config={tmp_path}/drill.yaml")
    assert written().text == live


def test_the_file_of_a_lost_cluster_is_set_aside_if_the_user_agrees(monkeypatch) -> None:
    init("--engine=kubeadm")
    lost = written().text
    monkeypatch.setattr(init_command, "sys", SimpleNamespace(stdin=SimpleNamespace(isatty=lambda: True)))
    monkeypatch.setattr(init_command, "ask", lambda _: True)
    fetch(monkeypatch, P2P)
    assert (written().text, default_path().with_name("kairos.yaml.old-1").read_text()) == (P2P, lost)


@pytest.mark.parametrize(
    ("cluster", "options", "name"),
    [("north", [], "north"), ("north", ["--name=n"], "n"), ("Shop_3.b", [], "shop-3-b"), ("_", [], "kairos")],
)
def test_a_new_cluster_is_named_after_its_selection(tmp_path, cluster, options, name) -> None:
    assert f"deploy --cluster {cluster} USER@HOST" in init("--engine=kubeadm", "--cluster", cluster, *options).output
    assert ConfigFile.read(tmp_path / f"kairos/{cluster}.yaml").summary.network_id == name


def test_a_new_file_does_not_take_the_name_of_the_shells_cluster(monkeypatch, tmp_path) -> None:
    monkeypatch.setenv("KAIROS_CLUSTER", "north")
    init("--engine=kubeadm")
    init("--engine=kubeadm", f"--config={tmp_path}/other.yaml")
    assert ConfigFile.read(tmp_path / "other.yaml").summary.network_id == "kairos"


def test_an_existing_cluster_keeps_its_name() -> None:
    init("--engine=kubeadm", "--cluster=north", "--name=kairos")
    assert 'network_id: "kairos"' in init("--cluster=north", "--cloud-init").stdout


def test_the_copy_of_another_cluster_than_the_selected_one_needs_consent(monkeypatch, tmp_path) -> None:
    south = f"{P2P}  network_id: south\n"
    monkeypatch.setattr("click.testing._NamedTextIOWrapper.isatty", lambda _: True)
    monkeypatch.setattr(init_command, "ask", lambda _: False)
    assert "nothing was changed" in fetch(monkeypatch, south, "--cluster=north")
    assert not (tmp_path / "kairos/north.yaml").exists()
    assert "brings back the data of 'south'" in fetch(monkeypatch, south, "--cluster=drill", "--yes")
    assert "Warning" not in fetch(monkeypatch, south, "--cluster=south")
    assert "Warning" not in fetch(monkeypatch, south, "--cluster=second", "--name=south")
    assert {each.stem for each in tmp_path.glob("kairos/*.yaml")} == {"drill", "south", "second"}
