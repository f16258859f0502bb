"""The files of `p2p.files` on one machine."""

import os

import pytest

from kairos_core import EngineError, SecretStr
from kairos_core.config.machine_files import MachineFile
from kairos_core.host.written_files import WrittenFiles
from kairos_sdk.service.named_files import named_in


def entry(path, text="ours", **more):
    return MachineFile(path=str(path), content=SecretStr(text), **more)


@pytest.fixture
def written(tmp_path):
    (tmp_path / "state").mkdir()
    return WrittenFiles(tmp_path / "state", [str(tmp_path / "config")])


def test_a_file_is_private_unless_it_has_permissions_and_goes_with_its_entry(written, tmp_path):
    secret = tmp_path / "new/secret"
    public = tmp_path / "new/public"
    written.converge([entry(secret, "first"), entry(public, "", permissions="0644"), entry(secret, "last")])
    assert (secret.read_text(), secret.stat().st_mode & 0o777) == ("last", 0o600)
    assert (public.read_text(), public.stat().st_mode & 0o777) == ("", 0o644)
    written.converge([])
    assert not os.listdir(tmp_path / "new")


@pytest.mark.parametrize("original", ["theirs", "ours"])
def test_the_file_that_was_there_before_comes_back(written, tmp_path, original):
    file = tmp_path / "policy"
    file.write_text(original)
    assert written.is_foreign(str(file))
    written.converge([entry(file)])
    written.converge([entry(file, "newer")])
    assert (file.read_text(), written.is_foreign(str(file))) == ("newer", False)
    written.converge([])
    assert file.read_text() == original
    assert sorted(os.listdir(tmp_path)) == ["policy", "state"]


def test_a_file_with_the_same_text_comes_back_with_its_own_permissions(written, tmp_path):
    file = tmp_path / "password"
    file.write_text("ours")
    file.chmod(0o600)
    written.converge([entry(file, permissions="0644")])
    assert file.stat().st_mode & 0o777 == 0o644
    written.converge([])
    assert file.stat().st_mode & 0o777 == 0o600


def test_an_earlier_manifest_of_k3s_does_not_come_back(written, tmp_path):
    file = tmp_path / "server/manifests/shop.yaml"
    file.parent.mkdir(parents=True)
    file.write_text("theirs")
    written.converge([entry(file)])
    assert sorted(os.listdir(file.parent)) == [".shop.yaml.before-kairos", "shop.yaml", "shop.yaml.skip"]
    written.converge([])
    assert os.listdir(file.parent) == [".shop.yaml.before-kairos"]


def test_a_manifest_of_k0s_stays_because_its_objects_would_go_with_it(written, tmp_path):
    file = tmp_path / "k0s/manifests/shop/claim.yaml"
    written.converge([entry(file)])
    written.converge([])
    assert (file.read_text(), os.listdir(file.parent), written.manifests()) == ("ours", ["claim.yaml"], [])


def test_after_a_hand_back_k3s_skips_only_the_manifests_that_the_user_has_marked(written, tmp_path):
    directory = tmp_path / "server/manifests"
    directory.mkdir(parents=True)
    (directory / "blog.yaml.skip").touch()
    written.converge([entry(directory / "blog.yaml"), entry(directory / "shop.yaml")])
    written.release_manifests()
    assert sorted(os.listdir(directory)) == ["blog.yaml", "blog.yaml.skip", "shop.yaml"]


def test_an_edit_is_reported_and_never_lost(written, tmp_path):
    file = tmp_path / "policy"
    written.converge([entry(file)])
    file.write_text("first edit")
    assert written.changed() == [str(file)]
    written.converge([entry(file)])
    assert [each.read_text() for each in (file, *tmp_path.glob(".policy.until-*"))] == ["ours", "first edit"]
    file.write_text("second edit")
    written.converge([])
    assert (file.read_text(), written.changed()) == ("second edit", [])


def test_a_link_is_replaced_and_its_target_stays(written, tmp_path):
    (tmp_path / "target").write_text("theirs")
    (tmp_path / "link").symlink_to("target")
    written.converge([entry(tmp_path / "link")])
    assert (tmp_path / "target").read_text() == "theirs"
    written.converge([])
    assert os.readlink(tmp_path / "link") == "target"


@pytest.mark.parametrize("place", ["state", "config"])
def test_no_link_leads_into_the_agents_own_directories(written, tmp_path, place):
    (tmp_path / "link").symlink_to(tmp_path / place)
    with pytest.raises(EngineError, match="belongs to Kairos"):
        written.converge([entry(tmp_path / "link/more.yaml")])
    assert not (tmp_path / place / "more.yaml").exists()


def test_a_machine_reads_no_source(written, tmp_path):
    with pytest.raises(EngineError, match="write the content"):
        written.converge([MachineFile(path=str(tmp_path / "policy"), source="policy.yaml")])


def test_a_service_reads_the_files_that_it_names_directly_by_directory_or_through_another():
    read = {
        "/etc/auth/webhook.yaml": "client-key: /etc/keys/client.key\ncertificate-authority: ca.pem",
        "/etc/auth/ca.pem": "",
        "/etc/keys/client.key": "",
        "/etc/kubelet.d/10-pods.conf": "",
    }
    unread = ("/etc/auth/webhook", "/etc/keys/other.key", "/data/k3s/server/manifests/shop.yaml", "/etc/motd")
    files = [*map(entry, unread), *(entry(path, text) for path, text in read.items())]
    unit = 'ExecStart=k3s "--webhook-config=/etc/auth/webhook.yaml" --config-dir /etc/kubelet.d/ --data-dir=/data/k3s'
    assert [each.path for each in named_in([unit], files, "/data/k3s")] == sorted(read)
