"""The configuration sections `k3s` and `k3s-agent`. No I/O."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Any, ClassVar

from kairos_core import After, Before, Role, ServiceSettings, Settings, setting
from kairos_engine_k3s.flag_mistakes import flag_mistakes
from kairos_engine_k3s.registry_mistakes import Mistake, registry_mistakes
from kairos_engine_k3s.registry_settings import Registries
from kairos_engine_k3s.release import checked_channel, checked_mirror_url, checked_version


def _empty_is_unset(value: Any) -> Any:
    if value is None:
        return ""
    return value.strip() if isinstance(value, str) else value


_Text = Annotated[str, Before(_empty_is_unset)]


class Install(Settings):
    """Where to get k3s if it is not installed, and which version to use."""

    source: Path | None = setting(
        default=None,
        description="a k3s binary on this machine, or a directory with the binary and optionally its images",
    )
    version: Annotated[_Text, After(checked_version)] = setting(
        default="", description="the version to install on a new machine", examples=["v1.36.3+k3s1"]
    )
    channel: Annotated[_Text, After(checked_channel)] = setting(
        default="",
        description="the release channel if k3s is missing: stable (default), latest, or a minor version like v1.36",
    )
    url: Annotated[_Text, After(checked_mirror_url)] = setting(
        default="", description="https, http or file URL of a mirror of k3s' releases; default: GitHub"
    )
    channel_url: Annotated[_Text, After(checked_mirror_url)] = setting(
        default="", description="URL of a mirror of k3s' channels; default: update.k3s.io"
    )

    def __post_init__(self) -> None:
        if self.version and self.channel:
            raise ValueError(f"version {self.version} and channel {self.channel} cannot both be set; set one of them")

    @property
    def asks_for_download(self) -> bool:
        """Whether a version, a channel or a mirror is set."""
        return bool(self.version or self.channel or self.url or self.channel_url)


class ServerSettings(ServiceSettings):
    """The section `k3s`, for masters. Its `install` and `registries` also apply to workers."""

    ROLE: ClassVar[Role | None] = Role.MASTER

    embedded_registry: bool = setting(default=False, description="share container images between the nodes")
    install: Install = setting(default_factory=Install)
    registries: Registries = setting(default_factory=Registries)

    def find_mistakes(self) -> Iterator[Mistake]:
        for mistake in flag_mistakes(self.in_force.args):
            yield ("args",), mistake
        for keys, mistake in registry_mistakes(self.registries, self.in_force.args):
            yield ("registries", *keys), mistake


class AgentSettings(ServiceSettings):
    """The section `k3s-agent`, for workers."""

    ROLE: ClassVar[Role | None] = Role.WORKER

    def find_mistakes(self) -> Iterator[Mistake]:
        for mistake in flag_mistakes(self.in_force.args):
            yield ("args",), mistake
