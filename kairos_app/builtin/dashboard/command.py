"""The command `kairos dashboard`."""

from __future__ import annotations

import os
import subprocess
import sys

import click

from kairos_app.api.client import ApiClient
from kairos_app.api.sessions import sudo_or_own_uid
from kairos_app.cli.options import api_option


@click.command()
@click.option("--open/--no-open", "should_open", default=True, show_default=True, help="Open the link in a browser.")
@api_option
def dashboard(should_open: bool, api: str | None) -> None:
    """Sign in to the dashboard, and open it in a browser.

    Prints a link that works once, for ten minutes, and only for your user on this machine. If `kairos bridge` has the
    operator key, the signed-in dashboard can change the cluster.
    """
    uid = sudo_or_own_uid()
    url = ApiClient(api).post({"uid": uid}, "sign-in-links")["url"]
    click.echo(url)
    has_desktop = any(map(os.environ.get, ("DISPLAY", "WAYLAND_DISPLAY", "BROWSER")))
    if should_open and has_desktop and uid == os.geteuid():  # under sudo, the browser would run as root
        # In its own process, because some browsers return only when their window is closed.
        quiet = subprocess.DEVNULL
        command = [sys.executable, "-P", "-m", "webbrowser", url]
        subprocess.Popen(command, stdin=quiet, stdout=quiet, stderr=quiet, start_new_session=True)
