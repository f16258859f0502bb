"""Commands read keys, URLs and certificates in the encodings that editors and PowerShell write."""

import io

import pytest
from kairos_notify.commands import _read_url

from kairos_app.builtin.forward.key_file import _key
from kairos_app.cli.offsite_access import ask_destination
from kairos_testing.k3s.authority import new_authority


@pytest.fixture(params=["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-32"])
def saved(request):
    return lambda text: text.replace("\n", "\r\n").encode(request.param)


def test_a_bucket_gets_its_certificate_from_a_file_and_its_key_from_standard_input(saved, monkeypatch, tmp_path):
    certificate = new_authority("ca").certificate
    file = tmp_path / "ca.pem"
    file.write_bytes(saved(certificate))
    monkeypatch.delenv("AWS_ACCESS_KEY_ID", raising=False)
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY", raising=False)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(saved("KEYID\nsecret\n"))))
    place = ask_destination("s3://bucket", endpoint="https://s3.example", ca=str(file))
    assert (place.access_key, place.secret_key, place.ca.strip()) == ("KEYID", "secret", certificate.strip())


@pytest.mark.parametrize("end", ["", "\n"])
def test_the_url_of_notifications_comes_from_standard_input(saved, monkeypatch, end):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(saved(f"https://ntfy.example/topic{end}"))))
    assert _read_url().strip() == "https://ntfy.example/topic"


def test_the_key_of_an_exposed_port_comes_from_a_file(saved, tmp_path):
    file = tmp_path / "key"
    file.write_bytes(saved("ab" * 32 + "\n"))
    assert _key(None, None, file) == b"\xab" * 32
