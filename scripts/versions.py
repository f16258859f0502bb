"""Prints the installed versions that differ from constraints.txt, to help find the release that broke something."""

from __future__ import annotations

from importlib.metadata import distributions
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[1]


def tested() -> dict[str, str]:
    """Return the versions that constraints.txt has for this interpreter, by name."""
    lines = (line.partition("#")[0].strip() for line in (ROOT / "constraints.txt").read_text().splitlines())
    pins = [Requirement(line) for line in lines if line]
    return {
        canonicalize_name(pin.name): str(pin.specifier).removeprefix("==")
        for pin in pins
        if pin.marker is None or pin.marker.evaluate()
    }


def installed() -> dict[str, str]:
    """Return the installed versions by name, except for Kairos and the installer."""
    found = {canonicalize_name(each.name): each.version for each in distributions()}
    return {name: found[name] for name in sorted(found) if name not in ("pip", "setuptools") and name[:7] != "kairos-"}


def main() -> None:
    pins = tested()
    new = [f"{name} {here} (tested: {pins.get(name)})" for name, here in installed().items() if here != pins.get(name)]
    print(*new or ["all versions are those of constraints.txt"], sep="\n")


if __name__ == "__main__":
    main()
