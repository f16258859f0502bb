"""Decides which parts of a setting's value every member may read. No I/O.

A password looks like any other word, and its setting can have any name. So a value is shown only if it is known to be
harmless, by its form or by the last word of its name. Anything else becomes `***`.
"""

from __future__ import annotations

import re
from contextlib import suppress
from ipaddress import ip_network
from typing import Any

from kairos_core.config.database_url import is_sql, problem_of
from kairos_core.host.redaction import REDACTION

_HARMLESS_NAME = re.compile(
    r"audiences?|authority|backend|bucket|ca|cert|certificate|cidrs?|claim|class|components|config|dir|directory"
    r"|dns|domain|endpoints?|(ca|cert|key)?file|folder|format|gates|hosts?|image|interface|issuer|level|mode"
    r"|names?|namespace|network|patches|path|plugins|policy|prefix|provider|range|region|registry|repository|sans"
    r"|scheduler|servers|subnet|suites|tag|type|url|version|chartname|algorithm|overlay"
)
"""The last words of the names whose values select a feature, or name a file, a host or an object."""

_SECRET_NAME = re.compile(r".*(pass|pwd|secret|token|key|pin|credentials?|password|passphrase|values)")
"""Names whose values are hidden even if they look like a number or an address."""

_ENVIRONMENT = re.compile(r"envs?|environment")
_WORD = re.compile(r"[A-Z]+s?(?![a-z])|[A-Z]?[a-z0-9]+")
_PLAIN = re.compile(r"[\w./:*+-]*(=(true|false))?", re.ASCII)
"""A word, a path or a feature gate: text without a login, a query or structure."""

_SPECIAL_FORMS = {
    re.compile(r".*cron"): re.compile(r"[\d*/, -]+"),
    re.compile(r".*(labels?|taints?)"): re.compile(r"[\w./:=,-]+", re.ASCII),
    re.compile(r".*(client-id|provider-id|providerID)"): _PLAIN,
}
"""More harmless settings: the pattern of the name, and that of the value."""

_QUANTITY = re.compile(r"true|false|-?\d{1,7}(\.\d{1,3})?([KMG]i?|%)?|(\d{1,6}(h|ms|m|s)){1,3}")
_URL = re.compile(r"([a-z][a-z0-9+]*)://(.*)", re.DOTALL)
_NEXT_URL = re.compile(r",(?=\s*[a-z][a-z0-9+]*://)")
_HOST = re.compile(r"([\w.-]*|\[[0-9a-fA-F:.]+\])(:\d{1,5})?|(tcp|unix)\([\w./:\[\]-]*\)", re.ASCII)
_DATABASES = ("mysql", "postgres", "postgresql", "sqlite")
"""Schemes in which a login starts with a user's name, and the path names a database. Others take tokens there."""

_DATABASE_OPTION = re.compile(r"(search_path|host|port|dbname|mode|cache|_journal|_busy_timeout)=[\w./,-]*", re.ASCII)
_CREDENTIAL_OPTION = re.compile(r"(?<=[?&])\w*(pass|secret|token|ssl|tls)\w*=[^&]*&?", re.IGNORECASE)
"""Left out without a mark, in every version: the masters compare the results."""


def harmless_part(name: str, value: Any) -> Any:
    """Return a copy of a JSON value with `***` for each part that may be secret. `name` may be a dotted path."""
    return _masked(name, value, is_variable=any(map(_is_environment, name.split("."))))


def _masked(name: str, value: Any, *, is_variable: bool) -> Any:
    if isinstance(value, dict):
        return {key: _masked_member(str(key), value, is_variable=is_variable) for key in value}
    if isinstance(value, list):
        return [_masked(name, each, is_variable=is_variable) for each in value]
    if value is None or value == "":
        return value
    return REDACTION if is_variable else _masked_single(name, value)


def _masked_single(name: str, value: object) -> object:
    if isinstance(value, bool):
        return value
    if _SECRET_NAME.fullmatch(_last_word(name)):
        return REDACTION
    if isinstance(value, str):
        return _masked_text(name, value)
    return value if _QUANTITY.fullmatch(str(value)) else REDACTION


def _masked_member(key: str, mapping: dict[Any, Any], *, is_variable: bool) -> Any:
    """Mask one value of a mapping. Kubernetes writes arguments and variables as a `name` and a `value`."""
    value = mapping.get(key)
    if key == "name":
        return _masked(key, value, is_variable=False)
    name = str(mapping.get("name")) if key == "value" else key
    return _masked(name, value, is_variable=is_variable or _is_environment(key))


def _masked_text(name: str, text: str) -> str:
    if _last_word(name) == "args":
        return " ".join(map(_masked_flag, text.split()))
    if _URL.fullmatch(text):
        return _masked_urls(name, text)
    if any(names.fullmatch(name) and form.fullmatch(text) for names, form in _SPECIAL_FORMS.items()):
        return text
    is_named = bool(_HARMLESS_NAME.fullmatch(_last_word(name)))
    items = text.split(",")
    if all(_is_number(each) or (is_named and _PLAIN.fullmatch(each) and "://" not in each) for each in items):
        return text
    return REDACTION


def _masked_flag(word: str) -> str:
    flag, equals, value = word.partition("=")
    if not re.fullmatch(r"--[a-z][a-z0-9-]*", flag):
        return REDACTION
    return f"{flag}{equals}{_masked(flag, value, is_variable=False)}"


def _masked_urls(name: str, text: str) -> str:
    """Mask a list of URLs. A password may contain any character, even the start of another URL."""
    urls = _NEXT_URL.split(text)
    if "@" in text and not all("@" in each for each in urls[:-1]):
        urls = [text]
    return ",".join(_masked_url(name, each.strip()) for each in urls)


def _masked_url(name: str, url: str) -> str:
    scheme, _, rest = url.partition("://")
    if is_sql(url) and problem_of(url):  # any part of it may be the password
        return f"{scheme}://{REDACTION}"
    login, _, place = _CREDENTIAL_OPTION.sub("", rest).rstrip("?&").rpartition("@")
    if "?" in login.partition(":")[0] or re.search(r"[?&]\w+=", login):  # the at sign may be part of an option
        return f"{scheme}://{REDACTION}"
    place, question_mark, query = place.partition("?")
    hosts, slash, path = re.split(r"(/(?![^(]*\))|$)", place, maxsplit=1)  # MySQL has unix(/PATH)
    if not all(map(_HOST.fullmatch, hosts.split(","))):
        return f"{scheme}://{REDACTION}"
    is_database = scheme in _DATABASES
    user = login.partition(":")[0]
    prefix = f"{user}@" if user and is_database and _PLAIN.fullmatch(user) else ""
    is_path_known = is_database or "issuer" in name.lower()  # the path of a webhook is often its secret
    if path and not (is_path_known and _PLAIN.fullmatch(path)):
        path = REDACTION
    if query and not all(map(_DATABASE_OPTION.fullmatch, query.split("&"))):
        query = REDACTION
    return f"{scheme}://{prefix}{hosts}{slash}{path}{question_mark}{query}"


def _is_number(text: str) -> bool:
    """Return True for a switch, a short number, a size, a duration, an IP address or a network."""
    with suppress(ValueError):
        ip_network(text, strict=False)
        return True
    return bool(_QUANTITY.fullmatch(text))


def _is_environment(name: str) -> bool:
    return bool(_ENVIRONMENT.fullmatch(_last_word(name)))


def _last_word(name: str) -> str:
    """Return the last word of a name such as `audit-log-path` or `podCIDR`, in lower case."""
    words: list[str] = _WORD.findall(name)
    return words[-1].lower() if words else ""
