"""Read-only checks of k3s' requirements on this machine. Source: docs.k3s.io, requirements."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from kairos_core import Finding, Severity, keep_old_names
from kairos_engine_k3s.host import examine_host
from kairos_sdk.engine.kernel_checks import check_kernel

_MODULES = {"vxlan": "flannel"}


def examine(root: Path, program: str | None, *, installs: bool) -> Iterator[Finding]:
    """Check this machine against k3s' requirements, and yield one finding for each requirement.

    `installs` is True if Kairos will install k3s itself.
    """
    if program is None and not installs:
        remedy = "put the k3s binary into /usr/local/bin, or set k3s.install"
        yield Finding("k3s", Severity.WRONG, "k3s is not installed", remedy)
    else:
        yield Finding("k3s", Severity.OK, program or "will be installed at the first start")
    yield from check_kernel(root, _MODULES)
    yield from examine_host(root, program)


keep_old_names(__name__)
