"""Follows a plugin's requirements as they apply on a node. pip would evaluate their markers for this computer."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from importlib.metadata import distributions

from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet

from kairos_core.registry.builtin_names import is_own
from kairos_core.registry.requirements import applicable, is_met, walk_requirements
from kairos_deploy.builder.bytecode import PYTHON_VERSION
from kairos_deploy.builder.wheels import node_environment
from kairos_deploy.processes import DeployError
from kairos_deploy.shipping.packages import Package, installed_package
from kairos_deploy.shipping.sources import download, exact_version


class Selection:
    """Chooses the `packages` that a plugin needs beyond the `present` ones, whose versions never change.

    Its `notes` say what will differ from this computer.
    """

    def __init__(self, present: Mapping[str, Package], barred: Collection[str], arch: str) -> None:
        self.packages: dict[str, Package] = {}
        self.notes: list[str] = []
        self._present = present
        self._barred = barred
        self._arch = arch
        self._vouchers: dict[str, Package] = {}  # for each package, the installed one that shows where to download

    def add(self, plugin: str) -> None:
        """Add a plugin and its libraries. Raises DeployError, OSError, ValueError."""
        self._take(Requirement(plugin), "")
        for parent, requirement in walk_requirements(plugin, self._requires, node_environment(self._arch)):
            name = requirement.name
            is_new = name not in self._present and name not in self.packages
            # Kairos' own names are on no index, so a package there would be untrusted.
            if name in self._barred or (is_new and (is_own(name) or name == "kairos-testing")):
                raise DeployError(f"{parent} needs {name}, which the machines do not get")
            if is_new:
                self._take(requirement, parent)
            found = self.packages.get(name) or self._present[name]
            if not is_met(requirement, found.version):
                raise DeployError(f"{parent} needs {name}{requirement.specifier}, and the machines get {found.version}")
            if parent in self.packages and name in self._present and not is_own(name):
                self.compare(name, is_exact=bool(requirement.url))
        self.notes += [note for package in self.packages.values() for note in package.notes]
        self.notes += self._note_extras(self.packages[plugin])

    def compare(self, name: str, *, is_exact: bool) -> None:
        """Raise DeployError if a present package has other code here. Unless `is_exact`, another version is noted."""
        present = self._present[name]
        installed = next(iter(distributions(name=name)), None)
        if installed and installed.version != present.version:
            difference = f"the archive has {name} {present.version}, and this computer has {installed.version}"
            if is_exact:
                raise DeployError(difference)
            self.notes.append(difference)
        elif installed and installed.read_text("RECORD"):
            package = installed_package(name)
            if package and package.fits(self._arch) and (path := package.changed_module(present)):
                difference = f"the archive has {name} {present.version} too, but with another {path}"
                if is_exact or not package.is_from_conda:  # conda's patches are not the user's fork
                    raise DeployError(difference)
                self.notes.append(difference)

    def _requires(self, name: str) -> Sequence[str]:
        if name in self.packages:
            return self.packages[name].requires
        return () if is_own(name) else self._present[name].requires

    def _take(self, requirement: Requirement, parent: str) -> None:
        name = requirement.name
        installed = installed_package(name)
        if installed is None:
            self.packages[name] = self._download_missing(requirement, parent)
            return
        if node_environment(self._arch)["python_full_version"] not in SpecifierSet(installed.python):
            raise DeployError(
                f"{name} {installed.version} needs Python {installed.python}, and the machines get {PYTHON_VERSION}. "
                "Install a version that supports both"
            )
        self._vouchers[name] = installed
        if installed.fits(self._arch):
            self.packages[name] = installed
            return
        try:
            self.packages[name] = download(exact_version(installed), installed, self._arch)
        except DeployError as error:
            raise DeployError(f"{name} is compiled for another system, and {error}") from None
        if path := installed.changed_module(self.packages[name]):
            self.notes.append(f"the machines' wheel of {name} has another {path} than this computer's")

    def _download_missing(self, requirement: Requirement, parent: str) -> Package:
        """Take a library that only the machines need from the place of the package that needs it."""
        name = requirement.name
        problem = f"{parent} needs {name} on the machines. Install that on this computer too"
        if requirement.url or parent not in self._vouchers:
            raise DeployError(problem)
        self._vouchers[name] = self._vouchers[parent]
        try:
            return download(f"{name}{requirement.specifier}", self._vouchers[name], self._arch)
        except DeployError as error:
            raise DeployError(f"{problem}. It cannot be downloaded: {error}") from None

    def _note_extras(self, plugin: Package) -> Iterator[str]:
        """No installer records the extras that were asked for, and some are only for tests."""
        (installed, *_) = distributions(name=plugin.name)
        for extra in installed.metadata.get_all("Provides-Extra", ()):
            names = {each.name for each in applicable(plugin.requires, node_environment(self._arch) | {"extra": extra})}
            left = [name for name in sorted(names - {*self.packages, *self._present}) if any(distributions(name=name))]
            if left:
                yield f"the libraries of its extra {extra} stay on this computer: {', '.join(left)}"
