"""The lifetimes of the fake k3s' certificates, and which ones a start keeps."""

from __future__ import annotations

from pathlib import Path

import pytest

from kairos_testing.certificates import about_to_expire, days_left
from kairos_testing.k3s.authority import is_current, issue, new_authority
from kairos_testing.k3s.pair import Pair


def test_a_ca_lasts_ten_years_and_a_leaf_one() -> None:
    authority = new_authority("client")
    leaf = issue(authority, "admin", "masters")
    assert round(days_left(authority.certificate.encode())) == 3650
    assert round(days_left(leaf.certificate.encode())) == 365


@pytest.mark.parametrize(("days", "is_kept"), [(-1, False), (119, False), (121, True)])
def test_a_certificate_is_kept_until_120_days_before_its_end(tmp_path: Path, days: int, is_kept: bool) -> None:
    authority = new_authority("client")
    authority.save(tmp_path, "ca")
    leaf = issue(authority, "admin", "masters")
    aged = about_to_expire(leaf.certificate.encode(), tmp_path / "ca.crt", days)
    assert is_current(Pair(aged.decode(), leaf.key), authority) is is_kept


def test_a_certificate_is_replaced_if_it_lacks_a_name_or_has_another_ca() -> None:
    authority = new_authority("server")
    leaf = issue(authority, "k3s", "k3s", ["localhost", "10.0.0.1"])
    assert is_current(leaf, authority, ["10.0.0.1"])
    assert not is_current(leaf, authority, ["10.0.0.2"])
    assert not is_current(leaf, new_authority("server"))
