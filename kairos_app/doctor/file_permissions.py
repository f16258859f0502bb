"""Finds world-readable configuration files that contain a secret, and takes that access away.

A value counts as a secret by its name or its format, as in `redaction`. Being hidden in a repr is not enough, since
most environment variables and arguments are harmless.
"""

from __future__ import annotations

import dataclasses
import shlex
import stat
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from kairos_core.config import Config
from kairos_core.host.redaction import MIN_SECRET_LENGTH, redacted
from kairos_core.model import Command, Finding, Severity
from kairos_core.registry.builtin_names import core_blocks
from kairos_core.settings import SecretStr

Document = tuple[str, str]
"""The name of a file and its text."""

_MAX_LISTED = 4
"""Maximum number of setting names that the message lists for one file."""


def public_documents(documents: Iterable[Document]) -> list[Document]:
    """Return the files whose mode is world-readable. The permissions of their parent directories are ignored."""
    return [(name, text) for name, text in documents if _is_public(Path(name))]


def make_private(documents: Iterable[Document], config: Config) -> None:
    """Remove other users' access to each file that holds a secret. Where that fails, `secrecy` reports the file."""
    secrets = secret_settings(config)
    for name, text in public_documents(documents):
        if _settings_in(text, secrets):
            with suppress(OSError):
                Path(name).chmod(Path(name).stat().st_mode & ~stat.S_IRWXO)


def secrecy(public: Iterable[Document], config: Config) -> Finding:
    """Check whether world-readable files contain secrets of this configuration, and return the finding. No I/O."""
    secrets = secret_settings(config)
    held = {name: _settings_in(text, secrets) for name, text in public}
    exposed = sorted(name for name, settings in held.items() if settings)
    if not exposed:
        return Finding("secrecy", Severity.OK, "no other user can read the secrets in the configuration files")
    message = "; ".join(f"{name} holds {_listed(held[name])}, and every user can read it" for name in exposed)
    return Finding(
        "secrecy", Severity.WRONG, message, Command(f"chmod 600 {shlex.join(exposed)}"), code="secrets-readable"
    )


def secret_settings(config: Config) -> dict[str, str]:
    """Map each secret in a configuration to the name of its setting. No I/O."""
    found: dict[str, str] = {}
    for name, value in (*core_blocks(config).items(), *config.settings.items()):
        for setting, text in _texts(name, value):
            if len(text) >= MIN_SECRET_LENGTH and _is_secret(setting, text):
                found.setdefault(text, setting)
    return found


def _settings_in(text: str, secrets: Mapping[str, str]) -> list[str]:
    """Return the settings whose secret values appear in a text, even if YAML folds a value over several lines."""
    whole = "".join(text.split())
    return sorted({setting for secret, setting in secrets.items() if "".join(secret.split()) in whole})


def _listed(settings: Sequence[str]) -> str:
    shown = ", ".join(settings[:_MAX_LISTED])
    return f"{shown} and {len(settings) - _MAX_LISTED} more secrets" if len(settings) > _MAX_LISTED else shown


def _is_secret(setting: str, text: str) -> bool:
    return redacted(f"{setting}: {text}") != f"{setting}: {text}"


def _texts(name: str, value: Any) -> Iterator[tuple[str, str]]:
    """Yield each string in a value, with the name of its setting ("p2p.network_token", "k3s.args --token")."""
    if isinstance(value, SecretStr):
        yield name, value.get_secret_value()
    elif isinstance(value, str):
        yield name, value
    elif isinstance(value, Mapping):
        for key, each in value.items():
            yield from _texts(f"{name}.{key}", each)
    elif isinstance(value, list | tuple):
        yield from _arguments(name, [each for each in value if isinstance(each, str)])
        for each in value:
            yield from _texts(name, each)
    elif dataclasses.is_dataclass(value):
        for field in dataclasses.fields(value):
            yield from _texts(f"{name}.{field.name}", getattr(value, field.name))


def _arguments(name: str, items: Iterable[str]) -> Iterator[tuple[str, str]]:
    """Yield the value of each command-line flag, written as `--flag=value` or `--flag value` (in one or two items)."""
    words = [word for item in items for word in item.split()]
    for word, following in zip(words, [*words, ""][1:], strict=True):
        flag, equals, value = word.partition("=")
        if flag.startswith("-"):
            yield f"{name} {flag}", value if equals else following


def _is_public(path: Path) -> bool:
    try:
        return bool(stat.S_IMODE(path.stat().st_mode) & 0o004)
    except OSError:
        return False
