"""What an engine installs in a cluster without being asked to."""

from dataclasses import dataclass

__all__ = ["AddOns"]


@dataclass(frozen=True, slots=True)
class AddOns:
    """The add-ons that the distribution or Kairos has installed. All others are the user's.

    `manifests` are the names of their Addon objects. `releases` are Helm releases, each as its namespace and its name.
    """

    manifests: frozenset[str] = frozenset()
    releases: frozenset[tuple[str, str]] = frozenset()
