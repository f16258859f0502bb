"""The settings of a service: its environment and its arguments. No I/O."""

from __future__ import annotations

import re
import shlex
from typing import Annotated, Any, ClassVar

from kairos_core.model import Role
from kairos_core.settings import After, Before, SecretStr, Settings, setting

_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*\Z")


def _as_text(value: Any) -> Any:
    """Convert a YAML boolean or number to the string for an environment variable."""
    if isinstance(value, bool):
        return "true" if value else "false"
    return str(value) if isinstance(value, int | float) else value


def _named(value: dict[str, SecretStr]) -> dict[str, SecretStr]:
    for name, secret in value.items():
        if not _NAME.match(name):
            raise ValueError(f"{name!r} is not a valid variable name: use letters, digits and _ only")
        if "\0" in secret.get_secret_value():
            raise ValueError(f"the value of {name} contains a NUL byte, which is not allowed")
    return value


def _splittable(value: str) -> str:
    try:
        shlex.split(value)
    except ValueError as error:
        raise ValueError(f"the value cannot be split into command-line arguments: {str(error).lower()}") from None
    return value


class ServiceSettings(Settings):
    """The configuration block of a Kubernetes service. Each engine defines one subclass for each role.

    Every value of `env` is treated as a secret. Each item of `args` is split into words as in a shell.
    """

    ROLE: ClassVar[Role | None] = None
    """The role that a machine gets by enabling this block, if roles are not assigned automatically."""

    enabled: bool | None = setting(default=None, description="false: ignore this block")
    env: Annotated[dict[str, Annotated[SecretStr, Before(_as_text)]], After(_named)] = setting(
        default_factory=dict, description="environment variables for Kubernetes; they override those of Kairos"
    )
    args: tuple[Annotated[str, After(_splittable)], ...] = setting(
        default=(),
        repr=False,
        description="extra arguments; a flag given here overrides that of Kairos, and list flags are combined",
    )
    replace_env: bool = setting(default=False, description="use only `env`, without the variables of Kairos")
    replace_args: bool = setting(default=False, description="use only `args`, without the arguments of Kairos")

    @property
    def in_force(self) -> ServiceSettings:
        """The effective settings: this object, or empty settings if its configuration block is disabled."""
        return ServiceSettings() if self.enabled is False else self
