"""Follows a plugin's requirements as they apply on a node. pip would evaluate their markers for this computer."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from kairos_app.install.added_plugins import is_own
from kairos_core.registry.requirements import is_too_old
from kairos_deploy.builder.wheels import node_environment
from kairos_deploy.processes import DeployError
from kairos_deploy.shipping.packages import Package, find_package


def with_libraries(
    plugin: Package, present: Mapping[str, Package], barred: Collection[str], arch: str
) -> dict[str, Package]:
    """Return a plugin and all that it needs beyond the `present` packages, whose versions never change.

    Raises DeployError, also if it needs a `barred` package; OSError, ValueError.
    """
    added = {plugin.name: plugin}
    pending = [(plugin, "")]
    followed = {(plugin.name, "")}
    while pending:
        package, extra = pending.pop(0)
        for requirement in _requirements(package, extra, arch):
            name = canonicalize_name(requirement.name)
            found = present.get(name) or added.get(name)
            if found is None:
                # Kairos' own names are on no index, so a package there would be untrusted.
                if name in barred or is_own(name) or name == "kairos-testing":
                    raise DeployError(f"{package.name} needs {name}, which the machines do not get")
                found = find_package(requirement, arch)
                added[name] = found
            if not _is_met(requirement, found.version):
                wanted = requirement.specifier
                raise DeployError(f"{package.name} needs {name}{wanted}, and the machines get {found.version}")
            for each in sorted({"", *requirement.extras}):
                if (name, each) not in followed and not is_own(name) and (each or name in added):
                    followed.add((name, each))
                    pending.append((found, each))
    return added


def _requirements(package: Package, extra: str, arch: str) -> list[Requirement]:
    node = node_environment(arch) | {"extra": extra}
    return [each for each in map(Requirement, package.requires) if not each.marker or each.marker.evaluate(node)]


def _is_met(requirement: Requirement, version: str) -> bool:
    """Ignore upper bounds on Kairos: plugins for 0.1 declare `kairos-core<0.2`, but still work."""
    if is_own(requirement.name):
        return not is_too_old(version, requirement)
    return requirement.specifier.contains(version, prereleases=True)
