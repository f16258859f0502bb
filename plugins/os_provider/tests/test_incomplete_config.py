"""A boot at which kairos-agent has left out a source of the cloud-config."""

import pytest
from kairos_os_provider import bootstrap, image, paths
from kairos_os_provider.stages import RoleStages

from kairos_core import Severity

ONE = "http://one.example/site.yaml?key=hush"
TWO = "http://two.example/site.yaml"


@pytest.fixture(autouse=True)
def machine(tmp_path, monkeypatch):
    monkeypatch.setattr(paths, "STATE", tmp_path / "provider")
    monkeypatch.setattr(paths, "STAGE_LOG", tmp_path / "log")
    monkeypatch.setattr(image, "UPSTREAM_FILES", ())
    monkeypatch.setattr(bootstrap, "run_kairos", lambda *_: "")  # it would install a service
    monkeypatch.setenv("PATH", str(tmp_path))


def is_used(*sources, url="", body="p2p: {network_token: x}"):
    comment = "".join(f"# - {each}\n" for each in sources)
    config = f"#cloud-config\n\n# Sources:\n{comment}\n{body}\n" + (f"config_url: {url}\n" if url else "")
    assert "hush" not in bootstrap.bootstrap(config)
    [saved] = paths.STATE.glob("config-*/*")
    return saved.read_text() == config


def verdicts():
    return [each.verdict for each in RoleStages().examine()]


@pytest.mark.parametrize("url", [ONE, "'http://one.example/{{ .Values.node.hostname }}'"])
@pytest.mark.parametrize("rest", ["p2p: {network_token: x}", "users: []"])
def test_the_settings_stay_until_the_server_of_config_url_is_back(url, rest):
    assert is_used(ONE, url=url)
    assert not is_used(url=url, body=rest)
    assert verdicts() == [Severity.NOTE]
    assert is_used(ONE, url=url, body="p2p: {network_token: y}")
    assert verdicts() == []


def test_a_url_may_be_changed_or_removed_and_need_never_have_worked():
    assert is_used(ONE, url=ONE)
    assert is_used(TWO, url=TWO)
    assert is_used()
    assert is_used(url=ONE)


def test_the_loss_of_one_of_two_urls_is_noticed(tmp_path):
    file = tmp_path / "first.yaml"
    file.write_text(f"config_url: {ONE}\n")
    assert is_used(file, ONE, TWO, url=TWO)
    assert not is_used(file, TWO, url=TWO)
    file.write_text("")
    assert is_used(file, TWO, url=TWO)


def test_a_syntax_error_does_not_drop_the_settings_of_its_file(tmp_path):
    file = tmp_path / "k3s.yaml"
    assert is_used(file, body="p2p: {network_token: x}\nk3s: {args: [hush]}")
    file.write_text("k3s: {args: [hush}")
    assert not is_used(file)
    assert f"{file} is not valid YAML" in RoleStages().examine()[0].message


@pytest.mark.parametrize("addition", ["k3s: {env: {}}", "  args: [hush]", "users: [{name: a, 'name': b}]"])
def test_a_repeated_key_does_not_drop_the_settings_beside_it(tmp_path, addition):
    file = tmp_path / "k3s.yaml"
    valid = "k3s-agent: {args: [a, b, a], env: {A: A, B: A}}\nk3s:\n  args: [hush]\n"
    file.write_text(valid)
    assert is_used()
    assert is_used(file, body=f"p2p: {{network_token: x}}\n{valid}")
    file.write_text(valid + addition)
    assert not is_used(file)
    assert f"{file}, line 4" in RoleStages().examine()[0].message


def test_a_cloud_config_that_has_lost_its_network_is_reported():
    assert is_used()
    assert not is_used(body="users: []")
    assert verdicts() == [Severity.WRONG]
