"""Reports how the running agent was installed, and installs other Kairos versions. These functions block."""

from __future__ import annotations

import subprocess
import tempfile
from pathlib import Path

from kairos_app.install.this_agent import is_service
from kairos_app.install.versions import PACKAGED, Versions, build_of, home_of, running_tree
from kairos_core.errors import ServiceError


def describe_installation() -> tuple[str, str]:
    """Return how the running agent was installed, and the build of its archive or "".

    That is "pip", "package" (.deb or .rpm), "archive" if a service runs the current version, or else "unmanaged".
    """
    tree = running_tree()
    if tree is None:
        return "pip", ""
    if (tree / PACKAGED).exists():
        return "package", build_of(tree)
    from kairos_app.install.activation import services  # noqa: PLC0415 - only archives need it

    program = home_of(tree) / "current/bin/kairos"
    is_managed = is_service() and any(each.program == "agent" and each.runs(program) for each in services())
    return "archive" if is_managed else "unmanaged", build_of(tree)


class AgentVersions(Versions):
    """The Kairos versions that are installed next to the running version. Methods raise ServiceError, OSError."""

    def __init__(self) -> None:
        tree = running_tree()
        if tree is None:
            raise ServiceError("this Kairos was installed with pip or uv, not from an archive")
        super().__init__(home_of(tree), Path("/usr/local"))

    def unpack(self, archive: Path, build: str) -> None:
        """Unpack a Kairos version from a verified archive; keep it if its self-test passes. Does not activate it."""
        from kairos_app.install.activation import run_self_test  # noqa: PLC0415
        from kairos_app.install.plugin_choice import inherit_plugins  # noqa: PLC0415

        with self.locked():
            tree = self.home / build
            if not tree.exists():
                with tempfile.TemporaryDirectory(prefix=".unpack.", dir=self.home) as work:
                    command = ["tar", "-xzf", str(archive), "-C", work]
                    done = subprocess.run(command, capture_output=True, text=True, umask=0o022, check=False)
                    if done.returncode:
                        raise ServiceError(f"cannot unpack the archive in {self.home}: {done.stderr.strip()[-200:]}")
                    self.add(Path(work, "kairos"))
            try:
                if tree == self.target("previous"):  # any other tree does this in its self-test
                    inherit_plugins(self, tree)
                run_self_test(tree)  # in its final place, where it finds the third-party plugins
            except ServiceError, OSError:
                self.prune()
                raise
