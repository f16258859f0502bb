"""Finds the link for `kairos open` to a host outside .kairos. The user provides its DNS record and its certificate."""

from __future__ import annotations

from contextlib import suppress

from kairos_app.api.client import ApiClient
from kairos_app.cli.progress import Progress
from kairos_apps.proxy.names import SUFFIX, Wanted, parse_literally, parse_wanted
from kairos_apps.proxy.sites import HTTP, UNVERIFIED
from kairos_apps.report import ANSWERING, Report, first_path, matching
from kairos_apps.table import get_reports
from kairos_apps.waiting import Page, advice_of
from kairos_core import ControlError


def choose_host(client: ApiClient, text: str, progress: Progress) -> Wanted:
    """Return the page that a user means: `api.shop` is api.shop.kairos, unless only the host api.shop exists.

    Raises ValueError if the text names no page of the cluster, and ControlError.
    """
    literal = parse_literally(text)
    try:
        short = parse_wanted(text)
    except ValueError:
        with suppress(ControlError):
            if literal.host and _report_on(client, literal.host):
                return literal
        raise
    while not literal.host.endswith(SUFFIX) and not _is_known(client, short.host):
        if _report_on(client, literal.host):
            return literal
        if "." not in literal.host:
            break
        if progress.is_over:
            _require_master(client, literal.host)
            break
        progress.report(f"Waiting for an Ingress with the host {literal.host} or {short.host}")
        progress.pause()
    return short


def until_ready(client: ApiClient, wanted: Wanted, progress: Progress) -> Page:
    """Wait until a host has a ready pod, and return its page. Raises ControlError."""
    while True:
        report = _report_on(client, wanted.host)
        if report and (report.state in ANSWERING or report.is_probe_failing):
            return Page(
                host=wanted.host,
                path=wanted.path or first_path(report),
                site=UNVERIFIED if report.has_certificate else HTTP,
                notes=(report.reason,) if report.reason else (),
            )
        reason = f"{wanted.host} is {report.state}: {report.reason}" if report else f"no master lists {wanted.host}"
        if progress.is_over:
            raise ControlError(f"{reason}. {advice_of(report) if report else 'See: kairos status'}")
        progress.report(f"Waiting: {reason}")
        progress.pause()


def _is_known(client: ApiClient, host: str) -> bool:
    """The ledger answers at once, but only a master knows the hosts that are ignored."""
    return bool(matching(map(Report.from_json, client.get("apps")), host) or _report_on(client, host))


def _report_on(client: ApiClient, host: str) -> Report | None:
    return next(iter(matching(get_reports(client, host), host)), None)


def _require_master(client: ApiClient, host: str) -> None:
    masters = (each for each in client.status()["machines"] if str(each["role"]).startswith("master"))
    if not any(each["alive"] and each["engine"] == "ready" for each in masters):
        raise ControlError(f"cannot look up {host}, because no master is ready. See: kairos status")
