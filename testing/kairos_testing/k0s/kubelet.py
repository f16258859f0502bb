"""Writes the kubelet's files for the fake k0s."""

from __future__ import annotations

import base64
import json
from pathlib import Path

from kairos_testing.k0s.places import K0sPlaces
from kairos_testing.k3s.pair import Pair, write_private


def save_kubelet_config(places: K0sPlaces, file: Path, server: str, authority: str, client: Pair) -> None:
    """Write a kubelet's kubeconfig as k0s does: with an embedded CA, and one file for certificate and key."""
    pem = places.data / "kubelet/pki/kubelet-client-current.pem"
    write_private(pem, client.certificate + client.key)
    cluster = {"certificate-authority-data": base64.b64encode(authority.encode()).decode(), "server": server}
    document = {
        "clusters": [{"name": "default-cluster", "cluster": cluster}],
        "users": [{"name": "default-auth", "user": {"client-certificate": str(pem), "client-key": str(pem)}}],
    }
    write_private(file, json.dumps(document))


def profile_data(*, is_balanced: bool) -> dict[str, str]:
    """Return the data of a worker profile's ConfigMap."""
    return {"nodeLocalLoadBalancing": json.dumps({"enabled": is_balanced})}


def save_profile(places: K0sPlaces, *, is_balanced: bool) -> None:
    """Write the copy of the worker profile that k0s makes at each start."""
    document = {"name": "default", "data": profile_data(is_balanced=is_balanced)}
    write_private(places.data / "worker-profile.yaml", json.dumps(document))


def share_node_password(places: K0sPlaces) -> None:
    """Write the same k3s node password on all nodes, so that a wiped machine can reuse its name, as it can in k0s."""
    write_private(places.inside / "etc/rancher/node/password", "k0s")
