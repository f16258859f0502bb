"""`kairos open` shows an application in the browser: by its name in the VPN, or else through a local proxy."""

from __future__ import annotations

import asyncio
import hashlib
from contextlib import closing, suppress

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.browser import open_browser
from kairos_app.cli.examples import examples
from kairos_app.cli.options import api_option, json_option
from kairos_app.cli.output import printable
from kairos_app.cli.progress import Progress, timeout_option, yes_option
from kairos_apps.custom_domains import choose_host, until_ready
from kairos_apps.https import ensure_https, root_certificate
from kairos_apps.proxy.browsers import Visit, find_browser, start_browser
from kairos_apps.proxy.connector import Connector
from kairos_apps.proxy.links import look_up
from kairos_apps.proxy.names import SUFFIX, Wanted
from kairos_apps.proxy.server import LocalProxy
from kairos_apps.proxy.sites import UNVERIFIED, VERIFIED, Sites
from kairos_apps.table import show_applications
from kairos_apps.waiting import Page, Waiter
from kairos_core import ControlError
from kairos_core.system import IS_WINDOWS
from kairos_sdk.system.event_loop import run as run_loop

NAME_TIMEOUT = 20.0
"""Seconds that a machine which resolves the names of nodes waits for a new name. It then uses the local proxy."""

CONNECT_TIMEOUT = 2.0
"""Seconds in which the address of a name must accept a connection."""


_EXAMPLES = examples(
    {
        "kairos open": "List the applications.",
        "kairos open shop": "Open the application with the host shop.kairos.",
    }
)


@click.command("open", epilog=_EXAMPLES)
@click.argument("name", required=False)
@click.option("--open/--no-open", "should_open", default=True, help="Start the browser, or only print the link.")
@timeout_option("2m", "How long to wait for the name, the certificate and a ready pod.", parameter="wait")
@yes_option("Trust the cluster's root certificate without asking.")
@json_option
@api_option
def open_application(  # noqa: PLR0913, PLR0917 - one for each option
    name: str | None, should_open: bool, wait: float, yes: bool, api: str | None, as_json: bool = False
) -> None:
    """Open an application in a browser, or list the applications.

    An application is an Ingress or an HTTPRoute with the host NAME.kairos. NAME may also be a host or a URL, even of
    your own domain. Without the VPN, this command keeps running as a local proxy for the hosts below .kairos.
    """
    client = ApiClient(api)
    if name is None:
        show_applications(client, as_json)
        return
    if as_json:
        raise click.UsageError("--json lists all applications, so it takes no NAME.")
    progress = Progress(wait)
    with closing(client):
        try:
            wanted = choose_host(client, name, progress)
        except ValueError as error:
            raise click.UsageError(printable(f"{error}, nor a host that `kairos open` lists")) from None
        if not wanted.host.endswith(SUFFIX):
            _open_directly(until_ready(client, wanted, progress), should_open=should_open)
            return
        is_reachable = run_loop(_is_reachable_by_name(client, wanted, progress))
        # The proxy verifies certificates itself, and its browser has a profile that trusts the root.
        ensure_https(client, wanted.host, offers_trust=is_reachable, yes=yes)
        if not is_reachable:
            _run_proxy(client, wanted, progress, should_open=should_open)
            return
        # The user may have taken long to answer.
        page = run_loop(Waiter(Sites(Connector(client)), wanted).until_served(Progress(wait), may_bypass=False))
    _open_directly(page, should_open=should_open)


def _open_directly(page: Page, *, should_open: bool) -> None:
    _show_notes(page)
    click.echo(page.url)
    if should_open:
        open_browser(page.url)


async def _is_reachable_by_name(client: ApiClient, wanted: Wanted, progress: Progress) -> bool:
    """Wait for the application, and return True if its name leads to the ingress controller. Raises ControlError."""
    connector = Connector(client)
    waiter = Waiter(Sites(connector), wanted)
    await waiter.until_listed(progress)
    patience = Progress(NAME_TIMEOUT)
    while True:
        application = await waiter.until_listed(progress)
        is_inside = connector.network.is_in_vpn or connector.network.is_node
        address = await look_up(wanted.host, is_expected=is_inside)
        if address in application.addresses and await _accepts(address, 443 if application.has_certificate else 80):
            return True
        is_wildcard = application.host != wanted.host  # /etc/hosts cannot hold one
        if patience.is_over or progress.is_over or is_wildcard or not (is_inside and await _has_names(connector)):
            return False
        is_name_missing = application.addresses and not address
        missing = "the name" if is_name_missing else "an ingress controller for"
        progress.report(f"Waiting for {missing} {wanted.host}")
        await asyncio.to_thread(progress.pause)


async def _has_names(connector: Connector) -> bool:
    """Return True if this machine resolves the names of nodes. A few are tried, because not every name is valid."""
    nodes = connector.network.nodes
    addresses = await asyncio.gather(*(look_up(name + SUFFIX, is_expected=True) for name in list(nodes)[:3]))
    return any(address in nodes.values() for address in addresses)


async def _accepts(address: str, port: int) -> bool:
    try:
        _, writer = await asyncio.wait_for(asyncio.open_connection(address, port), CONNECT_TIMEOUT)
    except OSError:
        return False
    writer.transport.abort()
    return True


def _run_proxy(client: ApiClient, wanted: Wanted, progress: Progress, *, should_open: bool) -> None:
    """Serve a local port until Ctrl-C. Raises ControlError."""

    async def serve() -> None:
        sites = Sites(Connector(client))
        page = await Waiter(sites, wanted).until_served(progress, may_bypass=True)
        proxy = LocalProxy(sites, page.host)
        async with proxy.serving():
            _show_notes(page)
            _explain(proxy, page)
            click.echo(proxy.url + page.path)
            if should_open:
                await asyncio.to_thread(_show, proxy, page)
            with suppress(asyncio.CancelledError):  # Ctrl-C is the usual end, and no error
                await asyncio.Event().wait()

    run_loop(serve())


def _show_notes(page: Page) -> None:
    for note in page.notes:
        click.echo(printable(f"Note: {note.rstrip('.')}."), err=True)


def _explain(proxy: LocalProxy, page: Page) -> None:
    lines = [
        f"This machine cannot reach {page.host} by its name, so Kairos runs a proxy until you press Ctrl-C.",
        f"The link below works in any browser, but absolute links to {page.host} inside its pages do not.",
    ]
    if page.site == UNVERIFIED:
        lines.append(f"The certificate of {page.host} is not from Kairos, so the link does not verify it.")
    if page.host not in proxy.sites.connector.bypassed:
        option = " --cacert kairos-ca.crt" if page.site == VERIFIED else ""
        if option and IS_WINDOWS:  # there, curl fails for a certificate that names no list of revocations
            option = f" --ssl-no-revoke{option}"
        lines.append("Other programs can use the real name:")
        if page.site == VERIFIED:
            lines.append("  kairos https certificate --output kairos-ca.crt")
        curl = "curl.exe" if IS_WINDOWS else "curl"  # in Windows PowerShell, `curl` is another command
        lines.append(f"  {curl} --proxy http://127.0.0.1:{proxy.port}{option} {page.site.scheme}://{page.host}")
    click.echo("\n".join(lines), err=True)


def _show(proxy: LocalProxy, page: Page) -> None:
    """Show the page under its real name if a suitable browser is installed, and otherwise the local link."""
    connector = proxy.sites.connector
    program = None if page.host in connector.bypassed else find_browser()
    if program is not None:
        cluster = hashlib.sha256(connector.network.cluster_id.encode()).hexdigest()[:8]
        try:
            root = root_certificate(connector.client)
            start_browser(program, Visit(url=page.url, profile=f"{page.host}-{cluster}", pac=proxy.pac, root=root))
        except ControlError as error:
            click.echo(printable(f"Note: {error}"), err=True)
        else:
            click.echo(f"Started {program.stem} for {page.url}, with a profile of its own.", err=True)
            return
    open_browser(proxy.url + page.path)
