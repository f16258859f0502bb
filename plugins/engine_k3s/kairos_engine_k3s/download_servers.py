"""Decides whether an agent downloads k3s, and from where: by its environment, `k3s.install`, and the default."""

import os

from kairos_core import EngineError
from kairos_engine_k3s.release import checked_mirror_url
from kairos_engine_k3s.settings import Install

MIRROR_VARIABLES = ("KAIROS_K3S_URL", "KAIROS_K3S_CHANNEL_URL")
"""The environment variables that override `k3s.install.url` and `k3s.install.channel_url`."""

PUBLIC_VARIABLE = "KAIROS_PUBLIC_K3S"
"""With the value `off`, an agent without `k3s.install` contacts neither GitHub nor update.k3s.io."""


def may_download(install: Install) -> bool:
    """Return True if a missing k3s is downloaded. A machine with only `source` may have no internet access."""
    if install.asks_for_download:
        return True
    if install.source is not None:
        return False
    return os.environ.get(PUBLIC_VARIABLE) != "off" or all(map(os.environ.get, MIRROR_VARIABLES))


def mirrors_of(install: Install) -> tuple[str, str]:
    """Return the mirror of the releases, and that of the channels. Each may be "". Raises EngineError."""
    for_releases, for_channels = map(_mirror_in, MIRROR_VARIABLES)
    return for_releases or install.url, for_channels or install.channel_url


def _mirror_in(variable: str) -> str:
    try:
        return checked_mirror_url(os.environ.get(variable, "").strip())
    except ValueError as error:
        raise EngineError(f"cannot use the mirror in {variable}: {error}") from None
