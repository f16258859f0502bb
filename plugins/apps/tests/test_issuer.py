"""When the end of the cluster's CA for HTTPS is a problem."""

from base64 import b64encode
from datetime import UTC, datetime, timedelta

import pytest
from kairos_apps import authority
from kairos_apps.issuer import Issuer

from kairos_core import SecretStr
from kairos_core.crypto.identity import Identity


@pytest.mark.parametrize(("days_left", "expected"), [(400, []), (300, [False]), (80, [True]), (-1, [True])])
def test_the_problem_becomes_wrong_and_outlasts_the_certificate(days_left, expected):
    key = authority.new_key()
    root = authority.Authority.root(Identity(bytes(32)))
    certificate = root.issue_intermediate(authority.public_key_of(key), datetime(2030, 1, 1, tzinfo=UTC))
    now = authority.parse(certificate).not_valid_after_utc - timedelta(days=days_left)
    issuer = Issuer(SecretStr(b64encode(authority.format_key(key).encode()).decode()), certificate, now)
    assert [each.is_wrong for each in issuer.problems if each.code == "https-ca-expiring"] == expected
    assert (issuer.signer.problem is None) == (days_left > 0)
