"""`k3s.registries` becomes a file that k3s reads, next to the user's own registries.yaml."""

import json

import pytest
import yaml
from kairos_engine_k3s import K3sEngine, ServerSettings
from kairos_engine_k3s.launch import HOME, Launch
from kairos_engine_k3s.registries import GENERATED, REGISTRIES, with_registries

from kairos_app.doctor.partial_config import read_partial_config
from kairos_core import Attachment, ConfigError, EngineError, NodePlan, Role, SecretStr
from kairos_core.config import parse_config
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk
from kairos_testing.private_ca import PrivateCa

PEM = PrivateCa.create("Company").pem
MIRROR = "{mirrors: {docker.io: {endpoint: ['https://mirror:5000']}}}"


@pytest.fixture
def disk(tmp_path):
    return Disk(HOME, tmp_path)


def parse(registries):
    config = parse_config([("file", f"k3s: {{registries: {registries}}}")], {"k3s": ServerSettings})
    return config.settings["k3s"].registries


def files_of(registries, disk, *arguments):
    launch = with_registries(Launch("k3s-agent", ("agent", *arguments), {}), parse(registries), disk)
    assert launch.arguments == ("agent", f"--private-registry={GENERATED}")
    assert {file.mode for file in launch.registry_files} == {0o600}
    return {file.path: file.content for file in launch.registry_files}


def test_without_the_setting_k3s_starts_as_before_and_the_users_file_is_not_read(disk):
    disk.write(File(REGISTRIES, "[broken"))
    launch = Launch("k3s", ("server",), {})
    assert with_registries(launch, parse("{}"), disk) is launch


def test_certificates_become_files_and_a_password_keeps_its_spelling(disk):
    tls = json.dumps({"ca": PEM, "cert": PEM, "key": "the key", "insecure_skip_verify": True})
    files = files_of(f"{{configs: {{'mirror:5000': {{auth: {{username: ann, password: 007}}, tls: {tls}}}}}}}", disk)
    config = yaml.safe_load(files[GENERATED])["configs"]["mirror:5000"]
    assert config["auth"] == {"username": "ann", "password": "007"}
    assert config["tls"].pop("insecure_skip_verify") is True
    assert {key: files[path] for key, path in config["tls"].items()} == {
        "ca_file": PEM,
        "cert_file": PEM,
        "key_file": "the key",
    }


@pytest.mark.parametrize(("path", "arguments"), [(REGISTRIES, ()), ("/own.yaml", ("--private-registry=/own.yaml",))])
def test_the_users_entries_for_other_registries_stay_in_force(disk, path, arguments):
    own = "mirrors:\n  docker.io: {endpoint: [old]}\n  quay.io:\nconfigs:\n  quay.io:\n    auth: {password: 007}\n"
    disk.write(File(path, own))
    text = files_of(MIRROR, disk, *arguments)[GENERATED]
    assert yaml.safe_load(text)["mirrors"] == {"quay.io": None, "docker.io": {"endpoint": ["https://mirror:5000"]}}
    assert "password: 007" in text
    assert disk.read(path) == own


def test_the_users_passwords_keep_their_spelling_and_their_quotes(disk):
    passwords = ("12:30", "012345", "'1e3'", "NO")
    entries = ", ".join(f"host-{number}: {{auth: {{password: {each}}}}}" for number, each in enumerate(passwords))
    disk.write(File(REGISTRIES, f"configs: {{{entries}}}"))
    text = files_of(MIRROR, disk)[GENERATED]
    assert all(f"password: {each}\n" in text for each in passwords)


@pytest.mark.parametrize("own", ["", "# nothing\n", "---\n", "mirrors:\n"])
def test_an_empty_file_of_the_user_adds_nothing(disk, own):
    expected = files_of(MIRROR, disk)
    disk.write(File(REGISTRIES, own))
    assert yaml.safe_load(files_of(MIRROR, disk)[GENERATED]) == yaml.safe_load(expected[GENERATED])


@pytest.mark.parametrize("own", ["password: [hunter2", "- hunter2"])
def test_an_invalid_file_of_the_user_is_named_but_not_quoted(disk, own):
    disk.write(File(REGISTRIES, own))
    with pytest.raises(EngineError, match=r"registries\.yaml is") as caught:
        files_of(MIRROR, disk)
    assert "hunter2" not in str(caught.value)


def test_a_mirror_without_an_endpoint_is_kept_because_the_embedded_registry_needs_it(disk, tmp_path):
    registries = "{mirrors: {docker.io: , '*': {}}}"
    assert yaml.safe_load(files_of(registries, disk)[GENERATED])["mirrors"] == {"docker.io": {}, "*": {}}
    (tmp_path / "change.yaml").write_text(f"k3s: {{registries: {registries}}}")
    values, _ = read_partial_config(tmp_path / "change.yaml")
    assert {key[-1]: value.yaml for key, value in values.items()} == {"docker.io": "{}", "*": "{}"}


@pytest.mark.parametrize(
    ("registries", "problem"),
    [
        ("{mirrors: {docker.io: {endpoints: [a]}}}", "did you mean endpoint"),
        ("{configs: {a: {auth: {pasword: hunter2}}}}", "did you mean password"),
        ("{configs: {a: {auth: {password: [hunter2]}}}}", "password"),
        ("{configs: {a: {auth: hunter2}}}", "auth"),
        ("{configs: {'https://a': {}}}", "is a URL"),
        ("{configs: {'*': {auth: {username: ann, password: hunter2}}}}", "never uses a login"),
        ("{configs: {a: {tls: {ca: /etc/ca.pem}}}}", "not its path"),
        ("{configs: {a: {tls: {key: hunter2}}}}", "both cert and key"),
        ("{mirrors: {a: {endpoint: ['https://ann:hunter2@b']}}}", "has a login"),
    ],
)
def test_a_mistake_is_refused_without_showing_a_password(registries, problem):
    with pytest.raises(ConfigError, match=problem) as caught:
        parse(registries)
    assert "hunter2" not in str(caught.value)


def test_the_plan_names_the_files_and_shows_no_password(tmp_path):
    server = ServerSettings(registries=parse("{configs: {a: {auth: {username: ann, password: hunter2}}}}"))
    plan = NodePlan(Role.MASTER, "node-1", Attachment(node_ip="10.1.0.1"), cluster_token=SecretStr("the-token"))
    shown = repr(K3sEngine(server, root=tmp_path).preview(plan).steps)
    assert f"--private-registry={GENERATED}" in shown
    assert f"{GENERATED} 0600" in shown
    assert "hunter2" not in shown
