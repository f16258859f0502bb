"""Puts an installer's configuration into a machine's directory. The functions yield what they have done."""

import os
from collections.abc import Iterator
from pathlib import Path

from kairos_core.host.files import write_whole
from kairos_deploy.installer.contents import Cluster
from kairos_sdk.host.files import read_or_empty

JOIN_ONLY = """\
# This machine joins an existing cluster, and never starts one.
p2p:
  minimum_nodes: 1000
"""

_ONLY_WORKER = """\
# This machine joins an existing cluster, and never starts one. To make it a master later, delete this file.
p2p:
  role: worker
"""
"""For a token without a quorum, with which `minimum_nodes` would change the quorum."""


def write_config(directory: Path, cluster: Cluster) -> Iterator[str]:
    """Write kairos.yaml, unless the machine has a newer one. Raises OSError."""
    file = directory / "kairos.yaml"
    content = cluster.config.encode()
    if file.exists():
        old = file.read_bytes()
        if old == content:
            return
        if old.strip(b"\0") and file.stat().st_mtime > cluster.written + 1:  # some file systems round the time
            yield f"kept {file}, which is newer than this installer"
            return
        write_whole(directory / "kairos.yaml.before-deploy", old)
        yield f"kept the old configuration as {file}.before-deploy"
    write_whole(file, content)
    os.utime(file, (cluster.written, cluster.written))  # so the next installer need not trust this machine's clock
    yield f"wrote {file}"


def forbid_start(directory: Path, *, has_quorum: bool) -> Iterator[str]:
    """Keep the machine from starting a cluster. `has_quorum` is True if the token sets the quorum. Raises OSError."""
    file = directory / "kairos_join.yaml"
    text = JOIN_ONLY if has_quorum else _ONLY_WORKER
    if read_or_empty(file) != text:
        write_whole(file, text.encode())
        yield f"wrote {file}"


def allow_start(directory: Path) -> Iterator[str]:
    """Undo `forbid_start`. Raises OSError."""
    file = directory / "kairos_join.yaml"
    if read_or_empty(file) in (JOIN_ONLY, _ONLY_WORKER):
        file.unlink()
        yield f"removed {file}"
