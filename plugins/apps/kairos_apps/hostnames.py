"""Compares host names, which may be wildcards such as *.shop.kairos. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterator

SUFFIX = ".kairos"


def is_selected(host: str, *, custom: bool) -> bool:
    """Return True for a host below .kairos. With `custom`, return True for a host of any other domain instead."""
    return bool(host) and host.endswith(SUFFIX) != custom


def wildcard_of(host: str) -> str:
    """Return the wildcard that covers a host in a certificate or an Ingress, where it stands for one label."""
    return f"*.{host.partition('.')[2]}"


def is_covered(host: str, names: Collection[str]) -> bool:
    """Return True if a certificate with these names is valid for a host (RFC 9525, 6.3)."""
    return host in names or wildcard_of(host) in names


def wildcards_above(host: str) -> Iterator[str]:
    """Yield the wildcards that cover a host in DNS or in a Gateway, where they stand for any number of labels."""
    while host := host.partition(".")[2]:
        yield f"*.{host}"


class NameIndex:
    """Finds a name of another holder that overlaps a given one in DNS. A search costs one step for each label."""

    def __init__(self) -> None:
        self._holders: dict[str, str] = {}
        self._below: dict[str, dict[str, str]] = {}  # for each possible wildcard, one name of each holder

    def add(self, host: str, holder: str) -> None:
        """Record a name."""
        self._holders[host] = holder
        for wildcard in wildcards_above(host):
            self._below.setdefault(wildcard, {}).setdefault(holder, host)

    def rival(self, host: str, holder: str) -> tuple[str, str] | None:
        """Return an overlapping name that another holder has, and that holder."""
        for name in (host, *wildcards_above(host)):
            if self._holders.get(name, holder) != holder:
                return name, self._holders[name]
        others = ((name, other) for other, name in self._below.get(host, {}).items() if other != holder)
        return next(others, None)
