"""The command group `kairos https`: signs the cluster's CA with the operator key, and makes this device trust it."""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import BinaryIO

import click
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from kairos_app.api.client import ApiClient
from kairos_app.cli.group import CommandGroup
from kairos_app.cli.operator_key import read_operator_keys
from kairos_app.cli.options import api_option
from kairos_app.cli.output import print_line, print_or_save, printable, say
from kairos_app.cli.progress import Progress, ask, timeout_option, yes_option
from kairos_app.cli.signing import Signer
from kairos_apps.authority import INTERMEDIATE_RENEWAL, ONLY_KAIROS, Authority, is_valid, parse, public_key_of
from kairos_apps.listing import AUTHORITIES
from kairos_apps.report import Report, matching
from kairos_apps.table import get_reports
from kairos_apps.trust_stores import TrustStore, trust_stores, unreached_browsers
from kairos_core import ConfigError, ControlError
from kairos_core.yaml.encoding import decode_text

WAIT = 30.0
"""Seconds that a command waits for a master."""

_NOT_A_ROOT = "this is not a root certificate of Kairos. Expected: kairos https certificate"


@click.group("https", cls=CommandGroup)
def group() -> None:
    """Give the applications below .kairos trusted certificates."""


@group.command()
@yes_option("Trust the root certificate without asking.")
@timeout_option(WAIT, "How long to wait for a ready master.")
@api_option
def enable(yes: bool, api: str | None, timeout: float = WAIT) -> None:
    """Create or renew the cluster's CA, and offer to trust it on this device."""
    client = ApiClient(api)
    _sign_authority(client, timeout)
    print_line("HTTPS is enabled. For phones and other devices: kairos https certificate --output kairos-ca.crt")
    with _errors_as_notes():
        _offer_trust(client, yes=yes)


@group.command()
@click.option("--output", type=click.Path(path_type=Path, dir_okay=False), help="Write it to this file.")
@api_option
def certificate(api: str | None, output: Path | None = None) -> None:
    """Print the root certificate, in PEM format."""
    print_or_save(_root(ApiClient(api)), output, is_secret=False)


@group.command()
@api_option
def trust(api: str | None) -> None:
    """Make this user's browsers trust the root certificate."""
    if not _offer_trust(ApiClient(api), yes=True):
        _note_unreached()


@group.command()
@click.argument("file", required=False, type=click.File("rb"))
@api_option
def untrust(file: BinaryIO | None, api: str | None) -> None:
    """Undo `kairos https trust`. FILE is a saved root certificate, for a cluster that is gone."""
    root = _read_root(file) if file else _root(ApiClient(api))
    with _stores(root) as stores:
        for store in _change_each(list(filter(TrustStore.has_certificate, stores)), is_trusted=False):
            click.echo(f"Removed the root certificate from {store.name}.")


def ensure_https(client: ApiClient, host: str, *, offers_trust: bool = True, yes: bool = False) -> None:
    """Get an application a certificate if it can have one, and offer to trust the root. Failures are only printed."""
    with _errors_as_notes():
        if _has_certificate(client, host) and not _certificates(client):  # from another CA
            return
        if _is_due(client) and (read_operator_keys() or client.get("orders")["operator"] is None):
            with _errors_as_notes():
                _sign_authority(client, WAIT)
                _wait_for(lambda: _is_signing(client, host), f"the certificate of {host}", WAIT)
        if not _certificates(client):
            raise ControlError("HTTPS is not enabled. On a machine with the operator key, run: kairos https enable")
        if offers_trust:
            _offer_trust(client, yes=yes)


def _has_certificate(client: ApiClient, host: str) -> bool:
    return any(each.has_certificate for each in matching(map(Report.from_json, client.get("apps")), host)[:1])


def _is_signing(client: ApiClient, host: str) -> bool:
    """Return True once the master uses the CA, even if this host gets no certificate."""
    reports = matching(get_reports(client, host), host)[:1]
    return any(each.has_certificate or (each.kind and not each.lacks_authority) for each in reports)


def root_certificate(client: ApiClient) -> str:
    """Return the cluster's root certificate, or "" if HTTPS is not enabled. Raises ControlError."""
    root = _certificates(client).get("root")
    return _parse_root(root).public_bytes(Encoding.PEM).decode() if root else ""


@contextmanager
def _errors_as_notes() -> Iterator[None]:
    try:
        yield
    except ControlError as error:
        click.echo(printable(f"Note: {error}"), err=True)


def _certificates(client: ApiClient) -> Mapping[str, str]:
    return dict(Signer.signed_values(client, AUTHORITIES).get(client.status()["network_id"], {}))


def _root(client: ApiClient) -> str:
    if not (certificates := _certificates(client)):
        raise ControlError("HTTPS is not enabled in this cluster. Run: kairos https enable")
    return certificates["root"]


def _is_due(client: ApiClient) -> bool:
    """Return True if the intermediate CA is missing or expires soon, or if a restore has replaced its key."""
    intermediate = _certificates(client).get("intermediate")
    if not intermediate or not is_valid(intermediate, datetime.now(UTC), INTERMEDIATE_RENEWAL):
        return True
    return client.get("https")["key"] not in ("", public_key_of(parse(intermediate)))


def _sign_authority(client: ApiClient, timeout: float) -> None:
    """Ask the masters for a key, and certify it. The private key never leaves the cluster."""
    signer = Signer.require(client, "enable HTTPS")
    before = _certificates(client)
    network = _network_of_root(client, before, str(signer.key.peer_id))
    root = Authority.root(signer.key, network)
    name = AUTHORITIES + client.status()["network_id"]
    value = {"operator": str(signer.key.peer_id), "network": network, "root": root.certificate}
    if not before:
        signer.set_value(name, value)
    elif before["root"] != root.certificate:
        click.echo("The cluster's root changes, so each device must trust the new root certificate.", err=True)
    key = _wait_for(lambda: client.get("https")["key"], "a ready master with Kairos 0.3 or later", timeout)
    if before.get("root") == root.certificate and not _is_due(client):
        return
    try:
        signer.set_value(name, {**value, "intermediate": root.issue_intermediate(key, datetime.now(UTC))})
    except ValueError:
        raise ControlError("the master has sent an invalid key for its CA. See: kairos doctor") from None


def _network_of_root(client: ApiClient, before: Mapping[str, str], operator: str) -> str:
    """Return the network from which the root is derived, or "" for the root that the key's older clusters share.

    A rebuilt cluster has a new network, but keeps the recorded one, so that devices still trust it.
    """
    if before.get("operator") == operator:
        if network := before.get("network"):
            return network
        intermediate = before.get("intermediate")
        if not intermediate or parse(intermediate).not_valid_after_utc - datetime.now(UTC) > INTERMEDIATE_RENEWAL:
            return ""
    status = client.status()
    return f"{status['network_hash']}/{status['network_id']}"


def _wait_for[T](find: Callable[[], T], what: str, timeout: float) -> T:
    progress = Progress(timeout)
    while not (found := find()):
        if progress.is_over:
            raise ControlError(f"timed out while waiting for {what}. See: kairos doctor")
        progress.report(f"waiting for {what}")
        progress.pause()
    return found


def _read_root(file: BinaryIO) -> str:
    try:
        return decode_text(file.read(), "the file")
    except ConfigError:  # such as a certificate in DER format
        raise ControlError(_NOT_A_ROOT) from None


def _parse_root(root: str) -> x509.Certificate:
    """Parse a root. It must be limited to .kairos, so that a user need not trust the operator."""
    try:
        parsed = parse(root)
        name = parsed.subject.rfc4514_string().removeprefix("CN=")
        if not name.startswith("Kairos root ") or not any(each.value == ONLY_KAIROS for each in parsed.extensions):
            raise ValueError(name)
    except ValueError:
        raise ControlError(_NOT_A_ROOT) from None
    return parsed


@contextmanager
def _stores(root: str) -> Iterator[list[TrustStore]]:
    """Yield the trust stores for a root."""
    parsed = _parse_root(root)
    name = parsed.subject.rfc4514_string().removeprefix("CN=")
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory, "kairos-ca.crt")
        file.write_bytes(parsed.public_bytes(Encoding.PEM))
        yield trust_stores(name, file)


def _offer_trust(client: ApiClient, *, yes: bool) -> bool:
    """Add the root to the stores that do not trust it yet. Return False if there are none."""
    with _stores(_root(client)) as stores:
        if not (missing := [store for store in stores if not store.is_trusting()]):
            return False
        question = "Make your browsers trust the cluster's root certificate? It is valid only for names below .kairos."
        if not yes and not (sys.stdin.isatty() and ask(question, default=True)):
            raise ControlError("your browsers do not trust the cluster's certificates. Run: kairos https trust")
        _note_unreached()
        for store in _change_each(missing, is_trusted=True):
            click.echo(f"Added the root certificate to {store.name}. Restart browsers that are open.", err=True)
    return True


def _note_unreached() -> None:
    for name in unreached_browsers():
        note = f"Note: {name} has no certificate database yet, so it does not trust the root certificate."
        say(f"{note} Open any HTTPS site with it. Then run: kairos https trust")


def _change_each(stores: Sequence[TrustStore], *, is_trusted: bool) -> Iterator[TrustStore]:
    """Change the stores, and yield those that have changed. A failure is raised last, so it stops no other store."""
    failures = []
    for store in stores:
        try:
            store.change(is_trusted=is_trusted)
        except ControlError as error:
            failures.append(str(error).rstrip("."))
        else:
            yield store
    if failures:
        raise ControlError("; ".join(failures))
