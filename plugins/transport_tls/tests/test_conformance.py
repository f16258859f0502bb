import pytest
from kairos_transport_tls import TlsSettings, TlsTransport

from kairos_testing.transports import TRANSPORT_CHECKS


@pytest.mark.parametrize("check", TRANSPORT_CHECKS, ids=lambda check: check.__name__)
async def test_the_tls_transport_passes_the_conformance_checks(check):
    await check(lambda: TlsTransport(TlsSettings(port=0)))


@pytest.mark.parametrize("check", TRANSPORT_CHECKS, ids=lambda check: check.__name__)
async def test_the_tls_transport_passes_the_conformance_checks_without_tcp(check, no_tcp):
    await check(lambda: TlsTransport(TlsSettings(port=0)))
