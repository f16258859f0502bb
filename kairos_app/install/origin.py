"""Finds the source from which Kairos was installed. Its own plugins and its test kit are there, and on no index."""

from __future__ import annotations

import json
from importlib.metadata import distributions
from pathlib import Path
from urllib.parse import urlsplit

from kairos_core.errors import PluginError
from kairos_core.registry.builtin_names import OWN_PLUGINS
from kairos_core.registry.loader import plain
from kairos_core.version import commit


def requirement_of(directory: str) -> str | None:
    """Return what pip needs to install a directory of Kairos' source, or None if that source is unknown or gone.

    Source: PEP 610. The recorded URL has no secrets.
    """
    from urllib.request import url2pathname  # noqa: PLC0415 - a large import

    for core in distributions(name="kairos-core"):
        match json.loads(core.read_text("direct_url.json") or "{}"):
            case {"url": url, "vcs_info": {"vcs": "git", "commit_id": commit_id}}:
                return f"git+{url}@{commit_id}#subdirectory={directory}"
            case {"url": url, "dir_info": _}:
                path = Path(url2pathname(urlsplit(url).path), directory)
                if (path / "pyproject.toml").is_file():
                    return str(path)
    return None


def requirement_template(directory: str) -> str:
    """Return a requirement for an unknown source, in which the user replaces URL."""
    commit_id = (commit() or "COMMIT").removesuffix("-dirty")
    return f"git+URL@{commit_id}#subdirectory={directory}"


def official_plugin(name: str) -> str:
    """Return the requirement of one of Kairos' own plugins, or of the test kit. Raises PluginError."""
    directories = {plain(each): f"plugins/{each}" for each in OWN_PLUGINS} | {"testing": "testing"}
    directory = directories.get(plain(name).removeprefix("kairos-"))
    if directory is None:
        raise PluginError(f"Kairos has no plugin {name!r} of its own. It has: {', '.join(OWN_PLUGINS)}")
    requirement = requirement_of(directory)
    if requirement is None:
        raise PluginError(
            "this Kairos came from an archive, a package or a directory that is gone, so its source is unknown. "
            "Give this command the plugin's wheel, without --official. Or, with the URL of Kairos' Git repository, "
            f"run: kairos plugins install '{requirement_template(directory)}'"
        )
    return requirement
