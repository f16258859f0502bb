"""Reads the URL of an external database as kine does, through which k3s and k0s use one. No I/O.

Source: k3s-io/kine, pkg/drivers. It gives a PostgreSQL URL to Go's net/url and to jackc/pgx, and the rest of a MySQL
URL to go-sql-driver/mysql (dsn.go). Only their certain errors count here, so that no working URL gets a warning.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable
from contextlib import suppress
from typing import Any
from urllib.parse import unquote

DATABASE_SETTINGS = (
    "p2p.auto.ha.external_db",
    "k3s.env.K3S_DATASTORE_ENDPOINT",
    "k0s.config.spec.storage.kine.dataSource",
)
"""The settings whose value is the URL of an external database."""

DATABASE_FLAG = "--datastore-endpoint"
"""The flag in `k3s.args` with the same meaning."""

_POSTGRES = ("postgres", "postgresql")
_ETCD = ("http", "https", "unix", "unixs")
_OTHERS = ("nats", "jetstream", "sqlite", "litestream", "memory", "t4")

_CONTROL = re.compile(r"[\x00-\x1f\x7f]")
_BAD_ESCAPE = re.compile(r"%(?![0-9a-fA-F]{2})")
_LOGIN = re.compile(r"[\w.:~!$&'()*+,;=%@-]*", re.ASCII)
_HOST = re.compile(r"""([\w.~!$&'()*+,;=:\[\]<>"-]|[^\x00-\x7f]|%25|%[89a-fA-F][0-9a-fA-F])*""", re.ASCII)
_OPTION_WITH_AT = re.compile(r"(user|\w*password|application_name|options|host|passfile|ssl\w+|krb\w+)=")
_PASSWORD_OPTION = re.compile(r"[?&\s]\w*password=([^&]*)")
_SSL_MODES = ("disable", "allow", "prefer", "require", "verify-ca", "verify-full")
_MYSQL_ADDRESS = re.compile(r"(tcp|unix)?|(tcp[46]?|unix)?\(.*\)")
_TLS_MODES = ("true", "false", "skip-verify", "preferred")

_NO_URL = "is not a database's URL. Begin it with postgres://, mysql:// or, for etcd, https://"
_ENCODE = "has a login that is not percent-encoded. In a password, write %23 for #, %2F for /, %25 for % and so on"
_POSTGRES_FORM = "has an invalid address or option. Write postgres://USER:PASSWORD@HOST:5432/DATABASE"
_MYSQL_FORM = "has an invalid address. Write mysql://USER:PASSWORD@tcp(HOST:3306)/DATABASE, and %2F for / in an option"


def databases_in(value_of: Callable[[str], Any]) -> dict[str, str]:
    """Return the URLs of external databases in a cloud-config, by setting. `value_of` looks up a dotted path."""
    found = {name: value_of(name) for name in DATABASE_SETTINGS}
    items = value_of("k3s.args")
    words: list[str] = []
    for item in items if isinstance(items, list | tuple) else ():
        with suppress(ValueError):  # the engine reports an open quote
            words += shlex.split(str(item))
    for previous, word in zip(["", *words], words, strict=False):
        if previous == DATABASE_FLAG or word.startswith(f"{DATABASE_FLAG}="):
            found[f"{DATABASE_FLAG} in k3s.args"] = word.removeprefix(f"{DATABASE_FLAG}=")
    return {name: url for name, url in found.items() if isinstance(url, str) and url}


def problem_of(url: str) -> str:
    """Return why kine cannot use a URL, as the rest of a sentence about its setting, or "". It quotes nothing."""
    scheme, separator, rest = url.partition("://")
    if not separator or scheme not in (*_POSTGRES, "mysql", *_ETCD, *_OTHERS):
        return _NO_URL
    if scheme in _POSTGRES:
        return _postgres_problem(rest)
    return _mysql_problem(rest) if scheme == "mysql" and rest else ""


def _postgres_problem(text: str) -> str:
    text, _, fragment = text.partition("#")
    if _CONTROL.search(text):
        return "has a line break or another control character. Remove it"
    text, _, query = text.partition("?")
    authority, _, path = text.partition("/")
    login, _, host = authority.rpartition("@")
    options = query.split("&")
    # A #, / or ? in the password ends the address early, and leaves the @ in a later part.
    is_cut = "@" in path + fragment or any("@" in each and not _OPTION_WITH_AT.match(each) for each in options)
    if is_cut or not _LOGIN.fullmatch(login) or _BAD_ESCAPE.search(login):
        return _ENCODE
    if not _is_host(host) or ";" in query or any(map(_BAD_ESCAPE.search, (path, query, fragment))):
        return _POSTGRES_FORM
    if _option(query, "sslmode") not in ("", *_SSL_MODES):
        return f"has an unknown sslmode. Use one of {', '.join(_SSL_MODES)}"
    return ""


def _is_host(text: str) -> bool:
    """Return True for a host with an optional port, or a list of them. Go checks only the last port."""
    if text.startswith("[") and "]" not in text:
        return False
    _, colon, port = text.rpartition("]")[2].rpartition(":")
    is_port = not (colon and port) or (re.fullmatch(r"[0-9]{1,5}", port) is not None and 0 < int(port) < 1 << 16)
    return is_port and _HOST.fullmatch(text) is not None


def _mysql_problem(text: str) -> str:
    """The driver splits at the last slash and the last at sign, so a password needs no escapes."""
    start, slash, end = text.rpartition("/")
    database, _, query = end.partition("?")
    if not slash or not _MYSQL_ADDRESS.fullmatch(start.rpartition("@")[2]) or _BAD_ESCAPE.search(database):
        return _MYSQL_FORM
    if _option(query, "tls").lower() not in ("", "0", "1", *_TLS_MODES):
        return f"has an unknown value for tls. Use one of {', '.join(_TLS_MODES)}"
    return ""


def _option(query: str, name: str) -> str:
    pairs = (each.partition("=") for each in query.split("&"))
    return next((unquote(value) for key, _, value in pairs if key == name), "")


def is_sql(url: str) -> bool:
    """Return True for a URL of PostgreSQL or MySQL, valid or not."""
    return url.startswith(("postgres://", "postgresql://", "mysql://"))


def passwords_in(url: str) -> set[str]:
    """Return what the user has meant as a password in a URL of PostgreSQL or MySQL, as written and decoded."""
    rest = url.partition("://")[2]
    if url.startswith(_POSTGRES) and not problem_of(url):
        login = re.split("[/?#]", rest)[0].rpartition("@")[0]
    else:
        login = rest.rpartition("@")[0]
    written = {login.partition(":")[2], *_PASSWORD_OPTION.findall(rest)} - {""}
    return written | set(map(unquote, written))
