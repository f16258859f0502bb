"""Which root `kairos https` gives a cluster, and that it trusts only one that is limited to .kairos."""

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from kairos_apps import https
from kairos_apps.authority import INTERMEDIATE_LIFETIME, Authority, new_key, parse, public_key_of
from kairos_apps.https import group

from kairos_core import ControlError, Identity

OPERATOR = Identity(b"o" * 32)
ROOT = Authority.root(OPERATOR)


class Cluster:
    """An agent's API and its signed values, with one master that has a key for the CA."""

    def __init__(self, network_hash="aa", network_id="kairos", signed=None):
        self.network = {"network_hash": network_hash, "network_id": network_id}
        self.signed = dict(signed or {})
        self.key = public_key_of(new_key())

    def status(self):
        return self.network

    def get(self, path):
        return {"https": {"key": self.key}}[path]

    def enable(self, operator=OPERATOR):
        self.operator = operator
        https._sign_authority(self, 1.0)
        assert public_key_of(parse(self.signed["intermediate"])) == self.key
        parse(self.signed["intermediate"]).verify_directly_issued_by(parse(self.signed["root"]))
        return self.signed["root"]

    def signer(self, _purpose):
        return SimpleNamespace(key=self.operator, set_value=lambda _, value: setattr(self, "signed", value))

    def age(self, root):
        issued = datetime.now(UTC) - INTERMEDIATE_LIFETIME + timedelta(30)
        self.signed["intermediate"] = root.issue_intermediate(self.key, issued)


@pytest.fixture(autouse=True)
def signed_values(monkeypatch):
    monkeypatch.setattr(https.Signer, "require", Cluster.signer)
    monkeypatch.setattr(https, "_certificates", lambda cluster: dict(cluster.signed))


def test_clusters_with_one_operator_key_have_different_roots():
    roots = [parse(each.enable()) for each in (Cluster(), Cluster("bb"), Cluster(network_id="test"))]
    for field in (public_key_of, lambda root: root.subject, lambda root: root.serial_number):
        assert len(set(map(field, roots))) == 3
    assert parse(Cluster().enable()) == roots[0]


def test_a_rebuilt_cluster_keeps_its_root_also_at_a_renewal():
    old = Cluster()
    root = old.enable()
    rebuilt = Cluster("bb", signed=old.signed)
    assert rebuilt.enable() == root
    rebuilt.age(ROOT)
    assert rebuilt.enable() == root


def test_a_shared_root_stays_until_the_renewal(capsys):
    cluster = Cluster(signed={"operator": str(OPERATOR.peer_id), "root": ROOT.certificate})
    assert cluster.enable() == ROOT.certificate
    cluster.key = public_key_of(new_key())  # a restore has replaced it
    assert cluster.enable() == ROOT.certificate
    assert "must trust" not in capsys.readouterr().err
    cluster.age(ROOT)
    assert cluster.enable() == Cluster().enable()
    assert "each device must trust the new root" in capsys.readouterr().err


def test_a_new_operator_key_ends_a_shared_root():
    cluster = Cluster(signed={"operator": str(OPERATOR.peer_id), "root": ROOT.certificate})
    key = Identity(b"n" * 32)
    assert cluster.enable(key) == Cluster().enable(key)


def untrust(file):
    with pytest.raises(ControlError) as caught:
        CliRunner().invoke(group, ["untrust", str(file)], catch_exceptions=False)
    return str(caught.value)


def test_a_file_that_is_not_the_root_is_refused(tmp_path):
    file = tmp_path / "root.crt"
    for content in (b"", b"0\x82\x01\xff", ROOT.issue(["shop.kairos"], datetime.now(UTC))[0].encode()):
        file.write_bytes(content)
        assert "not a root certificate of Kairos" in untrust(file)


def test_without_certutil_the_error_names_its_package(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("HOME", str(tmp_path))
    file = tmp_path / "root.crt"
    file.write_text(ROOT.certificate)
    assert "Install libnss3-tools" in untrust(file)
