"""Reading the validity of certificates, and renewing them with a restart."""

import asyncio
import base64

import pytest
from cryptography import x509

from kairos_core import EngineError
from kairos_sdk.service.certificates import RenewedAtStart, read_certificates
from kairos_sdk.service.definition import File, Home
from kairos_sdk.service.installed_files import Disk
from kairos_testing.certificates import about_to_expire
from kairos_testing.k3s.authority import issue, new_authority
from kairos_testing.supervisors import FakeSupervisor


@pytest.fixture
def disk(tmp_path):
    new_authority("client").save(tmp_path, "ca")
    return Disk(Home("/state", "/etc"), tmp_path)


@pytest.mark.parametrize("days", [-3, 2, 40000])
def test_certificate_dates_are_parsed_the_same_as_by_an_x509_library(disk, days):
    leaf = issue(new_authority("client"), "admin", "masters").certificate
    pem = about_to_expire(leaf.encode(), disk.path("/ca.crt"), days)
    disk.write(File("/chain.crt", pem.decode() + disk.read("/ca.crt")))
    disk.write(File("/admin.conf", f"user:\n  client-certificate-data: {base64.b64encode(pem).decode()}\n"))
    *leaves, authority = read_certificates(disk, ["/chain.crt", "/missing.crt", "/admin.conf", "/ca.crt"])
    parsed = x509.load_pem_x509_certificate(pem)
    expected = (parsed.not_valid_before_utc.timestamp(), parsed.not_valid_after_utc.timestamp(), False)
    assert [(each.not_before, each.not_after, each.is_authority) for each in leaves] == [expected] * 2
    assert authority.is_authority


@pytest.mark.parametrize("content", ["MA==", "MAA=", "MAIwAA==", "A"])
def test_the_error_for_a_damaged_certificate_names_it(disk, content):
    disk.write(File("/a.crt", f"-----BEGIN CERTIFICATE-----\n{content}\n-----END CERTIFICATE-----\n"))
    with pytest.raises(EngineError, match=r"/a\.crt is damaged"):
        read_certificates(disk, ["/a.crt"])


async def test_certificate_renewal_restarts_the_service_only_if_it_is_installed(disk):
    supervisor = FakeSupervisor()
    certificates = RenewedAtStart(disk, supervisor, asyncio.Lock(), ["ca.crt"])
    assert await certificates.read() == []
    with pytest.raises(EngineError, match="stopped"):
        await certificates.renew()
    disk.remember(service="k3s", data_directory="/")
    await certificates.renew()
    assert (len(await certificates.read()), supervisor.orders()) == (1, ["restart k3s"])
