"""Says which images of containers cannot be pulled, and what fixes each. No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from kairos_core import ControlError, Finding, Severity
from kairos_core.model import Command
from kairos_images.catalog import CURRENT, REGISTRY, Image, Reference, parse_name, parse_reference
from kairos_images.settings import NAME
from kairos_images.uses import MAX_KIND, Workload, plain

MAX_IMAGE = 300
"""Characters of an image in a report: those of the longest valid reference."""

_EDITABLE = ("Deployment", "StatefulSet", "DaemonSet", "CronJob", "Pod")
"""The kinds for which `kubectl set image` works."""


class Unpullable(NamedTuple):
    """A container that cannot pull its image. `manager` is the program that manages its workload, or empty."""

    workload: Workload
    container: str
    image: str
    manager: str

    @classmethod
    def of(cls, workload: Workload, container: str, image: str, manager: str) -> Unpullable:
        """Return one whose texts are short, and safe in a shell."""
        return cls(workload, plain(container, MAX_KIND), plain(image, MAX_IMAGE), plain(manager, MAX_KIND))

    @classmethod
    def from_json(cls, row: Any) -> Unpullable | None:
        match row:
            case [str(kind), str(namespace), str(name), str(container), str(image), str(manager)]:
                return cls.of(Workload.of(kind, namespace, name), container, image, manager)
        return None

    def to_json(self) -> list[str]:
        return [*self.workload, self.container, self.image, self.manager]


class Served:
    """What the registry serves."""

    def __init__(self, images: Sequence[Image]) -> None:
        self._tags = {image.name: image for image in images if image.state == CURRENT}
        self._digests = {(image.repository, f"sha256:{blob.digest}") for image in images for blob in image.files}

    def has(self, reference: Reference) -> bool:
        if reference.digest:
            return (reference.repository, reference.digest) in self._digests
        return reference.name in self._tags

    def meant_by(self, image: str) -> Image | None:
        """Return the pushed image with the same name and tag as any reference, in whatever registry."""
        return self._tags.get(_name_after_push(image))

    def finding(self, problem: Unpullable) -> Finding | None:
        """Explain a problem, unless a push has solved it.

        It is only a note, because any colleague can cause one, and the cluster itself is healthy.
        """
        reference = parse_reference(problem.image)
        meant = self.meant_by(problem.image)
        name = _name_after_push(problem.image)
        if (reference is None and meant is None) or (reference and self.has(reference)):
            return None
        if meant and reference and reference.repository == meant.repository:
            reason = "no pushed image has this digest"
            remedy = _change(problem, meant.reference)
        elif meant:
            reason = f"the pushed image is called {REGISTRY}/{meant.name}"
            remedy = _change(problem, f"{REGISTRY}/{meant.name}")
        elif reference and name.partition(":")[0] == reference.repository:
            reason = "it was not pushed, or was removed"
            image = reference.name if reference.tag else reference.repository
            remedy = Command(f"kairos image push {image}")
        else:
            reason = "the name of a pushed image has no second registry, and no upper case"
            remedy = _change(problem, f"{REGISTRY}/{name or 'NAME:TAG'}")
        return Finding(
            NAME,
            Severity.NOTE,
            f"{problem.workload} cannot pull {problem.image}: {reason}",
            remedy,
            code="image-unpullable",
            subject=f"{problem.workload} {problem.container}".strip(),
        )


def _name_after_push(image: str) -> str:
    """Return the NAME:TAG under which a container's image would be pushed, or an empty text."""
    name = image.removeprefix(f"{REGISTRY}/").partition("@")[0]
    for each in (name, name.lower()):  # a tag may have upper case
        with suppress(ControlError):
            return parse_name(each)
    return ""


def _change(problem: Unpullable, image: str) -> str:
    kind, namespace, name = problem.workload
    if problem.manager:
        return f"write {image} into the values or the manifest that {problem.manager} applies"
    if kind not in _EDITABLE or not problem.container:
        return f"write {image} into its manifest, and create it again"
    return Command(f"kubectl set image -n {namespace} {kind.lower()}/{name} {problem.container}={image}")
