"""Where Kairos looks for nft."""

import os

from kairos_sdk.host import nftables


def test_the_nft_of_k3s_is_used_only_on_a_host_without_its_own(tmp_path, monkeypatch):
    bundled = tmp_path / "nft"
    bundled.touch(0o755)
    monkeypatch.setattr(nftables, "BUNDLES", (tmp_path,))
    assert nftables.find_nft() not in (None, str(bundled))
    monkeypatch.setattr(os, "access", lambda path, _: path == str(bundled))
    assert nftables.find_nft() == str(bundled)
