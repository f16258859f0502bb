"""The environment file of a service, in a format that systemd, a shell and Kairos all read the same way. No I/O.

Values are double-quoted, with `\\ " $ and the backquote escaped by a backslash. POSIX shell quoting (2.2.3) and
EnvironmentFile= in systemd.exec(5) both accept this.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from kairos_core.settings import SecretStr
from kairos_sdk.service.definition import MARK

_SPECIAL = re.compile(r'([\\"$`])')
_ENTRY = re.compile(r'^([A-Za-z_][A-Za-z0-9_]*)="((?:[^\\"]|\\.)*)"$', re.MULTILINE | re.DOTALL)


def format_environment(environment: Mapping[str, SecretStr]) -> str:
    """Return the text of an environment file. It contains secrets in clear text, so its mode must be 0600."""
    lines = [MARK]
    for name, secret in environment.items():
        quoted = _SPECIAL.sub(r"\\\1", secret.get_secret_value())
        lines.append(f'{name}="{quoted}"')
    return "\n".join(lines) + "\n"


def parse_environment(text: str) -> dict[str, str]:
    """Parse the output of `format_environment`."""
    return {name: re.sub(r"\\(.)", r"\1", value, flags=re.DOTALL) for name, value in _ENTRY.findall(text)}
