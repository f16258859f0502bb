"""A stand-in k0s: an executable with k0s' command line, files and refusals, and no containers.

Internally it is the stand-in k3s (`kairos_testing.k3s`): one API server per controller, nodes with heartbeats,
state that controllers copy from each other. It has the same gaps, and more: no API of k0s on port 9443 (controllers
join at the port of the API server), no load balancer on workers, and the joining node checks its own token. Messages
and files are those of k0s 1.34.
"""

from __future__ import annotations

import shlex
import sys
from pathlib import Path

from kairos_testing.k3s.guest import settings

VERSION = "stand-in v1.0 (kairos_testing)"
"""The version in the output of `k0s version`."""


def install_stand_in(directory: Path, root: Path = Path("/")) -> Path:
    """Write an executable `k0s` into a directory (made if missing) and return its path.

    `root` is put before k0s' paths (/etc/k0s, /var/lib/k0s), so that several can run on one machine; real k0s has no
    such option.
    """
    directory.mkdir(parents=True, exist_ok=True)
    program = directory / "k0s"
    program.write_text(
        "#!/bin/sh\n"
        "# A stand-in for k0s, written by kairos_testing: it runs no containers.\n"
        f"{settings(root)}"
        f'exec {shlex.quote(sys.executable)} -m kairos_testing.k0s "$@"\n'
    )
    program.chmod(0o755)
    return program
