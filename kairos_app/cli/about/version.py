"""`kairos version`: prints the versions of Kairos, its plugins and the platform."""

from __future__ import annotations

import platform
import sqlite3
import ssl
from importlib.metadata import entry_points

import click

from kairos_app.cli.options import json_option
from kairos_app.cli.output import print_result
from kairos_core.version import __version__, commit


@click.command(short_help="Print the versions of Kairos, its plugins and the platform.")
@json_option
def version(as_json: bool) -> None:
    """Print the versions of Kairos, its plugins and the platform: Python, OpenSSL, SQLite, kernel."""
    versions = {
        "kairos-core": __version__,
        "commit": commit() or "unknown",
        **dict(sorted((p.dist.name, p.dist.version) for p in entry_points(group="kairos.plugins") if p.dist)),
        "python": platform.python_version(),
        "openssl": ssl.OPENSSL_VERSION,
        "sqlite": sqlite3.sqlite_version,
        "kernel": f"{platform.system()} {platform.release()} {platform.machine()}",
    }
    print_result(versions, "\n".join(f"{name} {text}" for name, text in versions.items()), as_json=as_json)
