"""Adds the archive's packages and then third-party plugins to the module path. Python imports this at startup."""

import os
import site
import sys


def _add_plugins() -> None:
    # The same rule as kairos_app.install.versions.home_of: a tree that was only unpacked does not trust its parent.
    home, name = os.path.split(sys.prefix)
    with open(f"{sys.prefix}/BUILD", encoding="ascii") as file:
        if name != file.read().strip():
            home = "/opt/kairos"
    library = f"{home}/plugins/lib"
    try:
        pythons = os.listdir(library)
    except OSError:
        return
    for python in sorted(pythons, reverse=True):  # pure Python plugins also survive a new Python version
        site.addsitedir(f"{library}/{python}/site-packages")


def _compile_once() -> None:
    """Compile all modules if the builder's Python could not. The self-test is the first start on every machine."""
    marker = f"{sys.prefix}/lib/UNCOMPILED"
    if os.access(marker, os.W_OK):
        import compileall  # noqa: PLC0415
        import contextlib  # noqa: PLC0415
        import py_compile  # noqa: PLC0415

        mode = py_compile.PycInvalidationMode.UNCHECKED_HASH
        # A failure is no reason to try at each start: a plugin's library may have a file for another Python.
        compileall.compile_dir(f"{sys.prefix}/lib", quiet=2, force=True, invalidation_mode=mode)
        with contextlib.suppress(FileNotFoundError):  # another process was faster
            os.unlink(marker)


_compile_once()
sys.path.append(f"{sys.prefix}/lib/python3/dist-packages")
sys.path.append(f"{sys.prefix}/lib/python3/kept")  # see kairos_app.install.bundled_plugins
_add_plugins()
