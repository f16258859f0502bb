"""Only an etcd with several members is said to need a majority."""

from unittest.mock import AsyncMock, Mock

import pytest

from kairos_sdk.engine import quorum_hint

MEMBER = b"\x12\x02\x08\x01"  # field 2 of a MemberListResponse, with an id


@pytest.mark.parametrize(("answer", "has_hint"), [(MEMBER, False), (MEMBER * 3, True), (TimeoutError(), False)])
async def test_the_hint_needs_an_etcd_that_lists_several_members(monkeypatch, tmp_path, answer, has_hint):
    monkeypatch.setattr(quorum_hint, "tls_context", Mock())
    monkeypatch.setattr(quorum_hint, "call", AsyncMock(side_effect=[answer]))
    assert ("more than half of the masters" in await quorum_hint.quorum_hint([tmp_path])) is has_hint
