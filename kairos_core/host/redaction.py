"""Redacts secrets from text such as logs and support bundles. No I/O.

It removes every known secret of this machine, and all text that looks like a secret.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterable, Mapping
from typing import Any

from kairos_core.config.database_url import is_sql, passwords_in, problem_of
from kairos_core.settings import SecretStr

REDACTION = "***"
MIN_SECRET_LENGTH = 6
"""Length of the shortest secret that is removed by value. Shorter ones would match ordinary words."""

# Log lines may be long and hostile. To avoid quadratic backtracking, each pattern can start at only one position in a
# word, and adjacent parts of a pattern never match the same characters.
_KEY_BLOCK = re.compile(r"-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END [A-Z ]*PRIVATE KEY-----|\Z)", re.DOTALL)
_K3S_TOKEN = re.compile(r"\bK10[0-9a-f]{8,}::\S+")
_K0S_TOKEN = re.compile(r"\bH4sI[A-Za-z0-9+/=]{16,}")
_BOOTSTRAP_TOKEN = re.compile(r"\b[a-z0-9]{6}\.[a-z0-9]{16}\b")
LOGIN = re.compile(r"""(://)[^\s/@:]*:([^\s"']{0,256})@""")
"""The user and the password in a URL. Databases' addresses have passwords with an unescaped slash or at sign."""
_TOKEN_LOGIN = re.compile(r"""((?:https?|nats|tls|wss?)://)([^\s/@:"']{1,256})@""")
"""A token in place of the user's name, as NATS and git servers take it."""
_BARE_LOGIN = re.compile(r"""(?<![^\s="',])()[\w.%+-]{1,64}:(?!//)([^\s"'@]{1,256})@(?!sha\d{3}:)(?=[\w\[])""")
"""A login without a scheme, as in HTTPS_PROXY=user:password@proxy. An image's `name:tag@sha256:` is none."""
_QUERY_SECRET = re.compile(r"""(?i)([?&][\w-]{0,24}(?:pass|password|token|secret|signature|sig|key)=)[^\s&"']+""")
_LOGINS = (LOGIN, _TOKEN_LOGIN, _BARE_LOGIN)
_DATABASE_ERROR = re.compile(
    r"""(?:parse \\*"(?:postgres|postgresql|mysql)://|default addr for network '|(?<= )database=[^\s`@]*@).*"""
)
"""The errors of database drivers that only an invalid URL causes. They quote any piece of it."""
_WRONG_PLACE = re.compile(
    r"""(?:failed to connect to `|cannot parse `|invalid dbname|dial \w+[: ]|database \\*["']).*"""
)
"""Their errors about a host or a database. If a password has ended the login early, those are pieces of it."""
_INVALID_DATABASE = "… (hidden, because the database's URL is invalid, and has a password. See: kairos doctor)"
_DATABASE_URL = re.compile(r"(?:postgres|postgresql|mysql)://.*", re.DOTALL)
_BEARER = re.compile(r"(?i)(bearer\s+)\S+")
_NAMED = re.compile(
    r"""(?ix)
    ( (?<![\w.-]) ["']? [\w.-]* (?: passw(?:or)?d | secret | token | private[_-]?key | psk | client-key-data
        | (?:access|secret)[_-]?key | vpn-auth )  ["']? \s* [:=] \s* )
    (?! \s ) ( "[^"]*" | '[^']*' | [^\s,;}\]]+ )
    """
)
_KUBECONFIG = re.compile(r"(client-(?:key|certificate)-data:\s*)\S+")
_FLAG = re.compile(r"(?P<name>--[a-z][a-z0-9-]*)(?:[= ](?P<value>.*))?", re.DOTALL)


class _FlagWithValue(str):
    """A secret such as `--flag=value` or `--flag value`, of which the flag's name may be shown."""

    __slots__ = ()

    def without_value(self, mark: str) -> str:
        return re.sub(r"(?s)(?<=[= ]).*", lambda _: mark, self, count=1)


def redacted(text: str, secrets: Iterable[str] = ()) -> str:
    """Return a text with `***` in place of each secret."""
    secrets = list(secrets)
    text = hide(without_database_errors(text, secrets), secrets)
    for pattern in (_KEY_BLOCK, _K3S_TOKEN, _K0S_TOKEN, _BOOTSTRAP_TOKEN):
        text = pattern.sub(REDACTION, text)
    for pattern in (_KUBECONFIG, _BEARER, _NAMED):
        text = pattern.sub(rf"\g<1>{REDACTION}", text)
    return without_logins(text)


def without_logins(text: str, mark: str = REDACTION) -> str:
    """Return a text with `mark` in place of the login of each URL, and of a password or token in its query."""
    for pattern in _LOGINS:
        text = pattern.sub(rf"\g<1>{mark}@", text)
    return _QUERY_SECRET.sub(rf"\g<1>{mark}", text)


def without_database_errors(text: str, secrets: Iterable[str]) -> str:
    """Replace the errors about an invalid URL of a database. Their pieces of a password can be too short for `hide`."""
    text = _DATABASE_ERROR.sub(_INVALID_DATABASE, text)
    if any(is_sql(each) and problem_of(each) for each in secrets):
        return _WRONG_PLACE.sub(_INVALID_DATABASE, text)
    return text


def hide(text: str, secrets: Iterable[str], mark: str = REDACTION) -> str:
    """Replace exactly these values in a text, the longest first."""
    for secret in sorted({each for each in secrets if len(each) >= MIN_SECRET_LENGTH}, key=len, reverse=True):
        text = text.replace(secret, secret.without_value(mark) if isinstance(secret, _FlagWithValue) else mark)
    return text


def with_parts(secrets: Iterable[str]) -> set[str]:
    """Add the parts of secrets that a program may print alone: a flag's value, and a URL's or token's password."""
    found = set(secrets)
    for text in list(found):
        if url := _DATABASE_URL.search(text):
            found |= passwords_in(url[0])
        found.update(match[2].strip("\"'") for pattern in (_NAMED, *_LOGINS) for match in pattern.finditer(text))
        found.update(token.rpartition(":")[2] for token in _K3S_TOKEN.findall(text))
    return found


def secrets_in(value: Any) -> set[str]:
    """Return the secrets in settings: every SecretStr, and all text in fields with repr=False but flags' names."""
    if isinstance(value, SecretStr):
        return {value.get_secret_value()}
    if isinstance(value, Mapping):
        return set().union(*map(secrets_in, value.values()))
    if isinstance(value, list | tuple):
        return set().union(*map(secrets_in, value))
    if not dataclasses.is_dataclass(value):
        return set()
    found: set[str] = set()
    for field in dataclasses.fields(value):
        member = getattr(value, field.name)
        if field.repr:
            found |= secrets_in(member)
        elif field.name == "args" and isinstance(member, tuple) and all(isinstance(each, str) for each in member):
            found |= _in_arguments(member)
        else:
            found |= _texts(member)
    return found


def _in_arguments(entries: Iterable[str]) -> set[str]:
    """Return all that a program's arguments have besides the names of flags: any unknown flag may take a secret.

    A value stays with its flag. Otherwise `--disable=traefik` would hide the word "traefik" in every message.
    """
    found: set[str] = set()
    previous = ""
    for entry in entries:
        flag = _FLAG.fullmatch(entry)
        if flag is None or _expects_secret(previous):
            found.add(entry)
        elif flag["value"] is not None:
            found.add(_FlagWithValue(entry))
            found.add(_FlagWithValue(f"{flag['name']}={flag['value']}"))  # as the program gets it
        previous = entry
    return found


def _expects_secret(entry: str) -> bool:
    """Return True if an entry ends with a flag such as `--token`, whose value may look like a flag itself."""
    word = entry.rpartition(" ")[2]
    if not word.startswith("-") or "=" in word:
        return False
    is_short = len(word) == 2  # one letter does not tell what the flag takes
    return is_short or bool(_NAMED.fullmatch(f"{word}=x"))


def _texts(value: Any) -> set[str]:
    """Return every string nested in a value, secret or not."""
    if isinstance(value, str):
        return {value}
    if isinstance(value, Mapping):
        return set().union(*map(_texts, value.values()))
    if isinstance(value, list | tuple):
        return set().union(*map(_texts, value))
    return secrets_in(value)
