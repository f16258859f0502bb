"""Finds the executable that a service must start to run the current installation of Kairos."""

from __future__ import annotations

import os
import stat
from pathlib import Path

from kairos_core.errors import ServiceError

NAME = "kairos"


def running_program(called: str, interpreter: str) -> tuple[str, ...]:
    """Return the command line that runs the current installation of Kairos.

    `called` is sys.argv[0] and `interpreter` is sys.executable. A symlink to the script is resolved into its venv, so
    that the service is not affected if another installation takes over the link. Symlinked directories are not
    resolved, because some users switch versions with them. The current version of an archive is run through the link
    `current`, so that the service follows upgrades.
    """
    tree = Path(interpreter).parent.parent
    if (tree / "BUILD").is_file():
        current = tree.with_name("current")
        return (str((current if current.resolve() == tree.resolve() else tree) / "bin" / NAME),)
    for script in (Path(called), Path(interpreter).with_name(NAME)):
        if script.is_absolute() and script.name == NAME and os.access(script, os.X_OK) and script.is_file():
            return (str(_followed(script)),)
    # -P: a module in the current directory must not shadow ours. Unlike -m, -c also works after a return to 0.8.0.
    return (interpreter, "-Pc", "from kairos_app.cli import main; main()")


def program_in(root: Path, program: tuple[str, ...]) -> tuple[str, ...]:
    """Translate a command line to paths inside an OS image. Raises ServiceError if the image lacks the executable."""
    if root == Path("/"):
        return program
    first = Path(program[0])
    inside = first.relative_to(root) if first.is_relative_to(root) else first.relative_to("/")
    if not os.path.lexists(root / inside):
        raise ServiceError(
            f"the image {root} does not contain {Path('/') / inside}, so the service could not start. Install Kairos "
            f"in the image at the same path as on this machine, or run the image's own Kairos: chroot {root} kairos "
            "install --no-now"
        )
    return (str(Path("/") / inside), *program[1:])


def foreign_owner(program: str) -> str | None:
    """Return the executable or its directory if a non-root user can modify it, otherwise None.

    A user who can modify the executable of a root service can become root. Checking the script and its directory is
    enough to detect a venv in a home directory.
    """
    for path in (Path(program), Path(program).parent):
        try:
            found = path.stat()
        except OSError:
            return None
        if found.st_uid != 0 or stat.S_IMODE(found.st_mode) & 0o002:
            return str(path)
    return None


def _followed(script: Path) -> Path:
    for _ in range(40):  # the kernel's limit on nested symlinks. Source: path_resolution(7)
        if not script.is_symlink():
            break
        script = Path(os.path.normpath(script.parent / os.readlink(script)))
    return script
