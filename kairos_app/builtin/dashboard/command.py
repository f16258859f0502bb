"""The command `kairos dashboard`."""

from __future__ import annotations

import click

from kairos_app.api.client import ApiClient
from kairos_app.api.sessions import sudo_or_own_uid
from kairos_app.cli.browser import open_browser
from kairos_app.cli.examples import examples
from kairos_app.cli.options import api_option

_EXAMPLES = examples(
    {
        "kairos dashboard": "Open the dashboard.",
        "kairos dashboard --cluster prod --no-open": "Only print the link, for the cluster prod.",
    }
)


@click.command(epilog=_EXAMPLES)
@click.option("--open/--no-open", "should_open", default=True, show_default=True, help="Open the link in a browser.")
@api_option
def dashboard(should_open: bool, api: str | None) -> None:
    """Sign in to the dashboard, and open it in a browser.

    Prints a link that works once, for ten minutes, and only for your user on this machine. If `kairos bridge` has the
    operator key, the signed-in dashboard can change the cluster.
    """
    url = ApiClient(api).post({"uid": sudo_or_own_uid()}, "sign-in-links")["url"]
    click.echo(url)
    if should_open:
        open_browser(url)
