"""Chooses a release of Kubernetes, and the place of its files, for every command that needs one. Calls block."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kairos_core.errors import EngineError
from kairos_core.interfaces.upgrade import Upgrader
from kairos_core.version import release_order
from kairos_sdk.engine.release_directory import ReleaseDirectory, local_path
from kairos_sdk.engine.release_names import channel_name
from kairos_sdk.errors import OperationError

STABLE = "stable"


class UnknownVersionError(OperationError):
    """No version was given, and the place of the files does not tell one. The message has no advice."""


@dataclass(frozen=True, slots=True, kw_only=True)
class InstallSettings:
    """What a cluster's settings say about its release, as `k3s.install` does. An unset value is ""."""

    version: str = ""
    channel: str = ""
    url: str = ""
    channel_url: str = ""

    @classmethod
    def of(cls, section: Any) -> InstallSettings:
        """Read the validated section of an engine, which need not have `install`."""
        install = getattr(section, "install", None)
        return cls(**{key: str(getattr(install, key, None) or "") for key in cls.__dataclass_fields__})


@dataclass(frozen=True, slots=True)
class Choice:
    """A release's full name. `origin` names the directory or channel that has decided on it, if one has."""

    version: str
    origin: str = ""


class ReleaseChooser:
    """Turns a version, a minor version or a channel into a release, and knows where its files are.

    The files come from the first of these: `place` (the value of --from), `mirror` (that of an option such as
    --k3s-url), the environment, the cluster's `settings`, and the engine's own server. The channels are found in the
    same order. Methods raise KairosError, and no error quotes the login of a URL.
    """

    def __init__(
        self,
        upgrader: Upgrader,
        settings: InstallSettings | None = None,
        *,
        place: str | None = None,
        mirror: str | None = None,
        channel_url: str | None = None,
    ) -> None:
        self._upgrader = upgrader
        self._settings = settings = settings or InstallSettings()
        self.is_named = bool(place)
        """Whether the command has named the place of the files."""
        for_releases, for_channels = upgrader.mirror_variables
        self.mirror = _without_secrets(place or mirror or os.environ.get(for_releases) or settings.url)
        """The directory or URL that replaces the engine's own server, or ""."""
        self.place = self.mirror or upgrader.url
        """The directory or URL for a `ReleaseSource`."""
        self._channel_url = channel_url or os.environ.get(for_channels) or settings.channel_url

    def choose(self, requested: str | None, *, known: Iterable[str] = ()) -> Choice:
        """Return the release for a requested version or channel.

        Without one, that is the release of the directory `place`. Otherwise it is the newest among the `known` ones
        and the version in the settings, and only then that of a channel, which may have moved on.
        """
        choice = self._choice(requested, known)
        if problem := self._upgrader.version_problem(choice.version):
            origin = f", which {choice.origin} has" if choice.origin else ""
            raise OperationError(
                f"{problem}{origin}. Choose a newer version. To take an older cluster there, one minor version at a "
                "time, use the Kairos that its machines have now."
            )
        return choice

    def _choice(self, requested: str | None, known: Iterable[str]) -> Choice:
        if requested:
            return self._resolve(requested)
        if self.is_named:
            return self._release_of_place()
        if versions := [each for each in (*known, self._settings.version) if each]:
            return Choice(max(versions, key=release_order))
        return self._resolve(self._settings.channel or STABLE)

    def _resolve(self, requested: str) -> Choice:
        channel = channel_name(requested)
        if channel is None:
            return Choice(self._upgrader.release_name(requested))
        is_minor = re.fullmatch(r"v[0-9]+\.[0-9]+", channel) is not None
        if is_minor and (choice := self._newest_in_directory(channel)):
            return choice
        version = self._upgrader.channel_release(channel, _without_secrets(self._channel_url))
        if is_minor and not version.startswith(f"{channel}."):
            raise EngineError(f"the channel {channel} has {version}, which is of another minor version.")
        return Choice(version, f"the channel {channel}")

    def _newest_in_directory(self, minor: str) -> Choice | None:
        """Return None if a channel must answer: the files are on a server, or their directory names no version."""
        path = local_path(self.mirror) if self.mirror else None
        if path is None:
            return None
        if not self.is_named and (self._channel_url or not path.is_dir()):  # the mirror may be on the machines
            return None
        versions = sorted(self._directory(path).versions(self._upgrader), key=release_order)
        if matching := [each for each in versions if each.startswith(f"{minor}.")]:
            return Choice(matching[-1], str(path))
        if versions:
            raise OperationError(
                f"{path} has no release of {minor}, only {', '.join(versions[-5:])}. Where there is internet access, "
                f"run kairos fetch on it with --kubernetes-version {minor}"
            )
        return None

    def _release_of_place(self) -> Choice:
        path = local_path(self.mirror)
        if path is None:
            raise UnknownVersionError("cannot tell which version to take from that URL")
        directory = self._directory(path)
        if version := directory.version(self._upgrader):
            return Choice(self._upgrader.release_name(version), str(path))
        directory.verify()  # an interrupted `kairos fetch` has left no version
        raise UnknownVersionError(f"cannot tell which version to take from {path}")

    def _directory(self, path: Path) -> ReleaseDirectory:
        if not path.is_dir():
            raise OperationError(f"{self.mirror} is not a directory. Is the disk mounted?")
        return ReleaseDirectory(path)


def _without_secrets(place: str) -> str:
    """Return a directory or URL, unless it may have a password or a token, which messages would repeat."""
    path = local_path(place)
    is_directory = path is not None and os.path.isdir(path) and not re.match("file://[^/]*@", place)
    if not is_directory and re.search(r":.*[@?]", place, re.DOTALL):
        raise OperationError(
            "the mirror's URL contains a login or a query, which would show in logs. Give a URL without a login, and "
            "put the login into ~/.netrc"
        )
    return place
