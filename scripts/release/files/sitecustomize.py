"""Adds third-party plugins to the module path, after the archive's own packages. Python imports this at startup."""

import os
import site
import sys


def _add_plugins() -> None:
    # The same rule as kairos_app.install.versions.home_of: a tree that was only unpacked does not trust its parent.
    home, name = os.path.split(sys.prefix)
    with open(f"{sys.prefix}/BUILD", encoding="ascii") as file:
        library = f"{home if name == file.read().strip() else '/opt/kairos'}/plugins/lib"
    try:
        pythons = os.listdir(library)
    except OSError:
        return
    for python in sorted(pythons, reverse=True):  # pure Python plugins also survive a new Python version
        site.addsitedir(f"{library}/{python}/site-packages")


_add_plugins()
