"""Follows the signed tags: holds the images that this node should hold, and deletes those that were removed."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any

from kairos_core import Finding, JobHost, KairosError, Metric, Severity, Stream
from kairos_core.interfaces.supervision import Supervisor
from kairos_core.model import Command, FindingKind, Remedy
from kairos_images.catalog import CURRENT, Image, distinct, read_images
from kairos_images.fetcher import RECONNECT_TIME, Fetcher
from kairos_images.masters import ask_masters, pull_findings
from kairos_images.placement import COPIES, MAX_HELD, Node, Placement
from kairos_images.registry import Registry
from kairos_images.settings import NAME, prefix
from kairos_images.uses import Users
from kairos_sdk.errors import OperationError, OutageError
from kairos_sdk.peers.messages import Message
from kairos_sdk.peers.progress import ask_progress
from kairos_sdk.transfers.retry import StallTimer
from kairos_sdk.transfers.watch import TransferState
lazy from kairos_images.survey import Survey

SETTLE = 1.5
"""Seconds to wait for the entries of all nodes after the first push. With less, more nodes start to copy."""

RETRY = 20.0
"""Seconds between two attempts to hold an image, and between two checks that its files exist."""

HOURLY = 180
"""Checks after which a node that has failed to hold an image may try again."""

DAILY = 4320
"""Checks after which a node verifies its files."""

MAX_PROBLEMS = 15
"""Problems that fit into a ledger entry, besides the images."""

MAX_TEXT = 250
"""Bytes of each problem."""

_REGISTRY_FAILED = FindingKind("registry-failed", is_per_machine=True)


class Library:
    """The images of one machine. A bridge only offers its uploads, and holds nothing."""

    def __init__(self, host: JobHost, quota: int) -> None:
        self._host = host
        self._tasks = asyncio.TaskGroup()
        self._survey: Survey | None = None
        self._known: tuple[object, Placement] | None = None  # the last placement, and what it was made from
        self._reconciled: tuple[Sequence[Image], Placement] | None = None
        self.fetcher = Fetcher(host, quota, self._placement)
        self._store = self.fetcher.store
        self._registry = Registry(self.fetcher)
        self._values: object = None
        self._images: list[Image] = []
        self._duties: list[Image] = []  # the images that this node should hold
        self._kept: list[Image] = []  # those, and the images that too few other nodes are known to hold
        self._problems: dict[str, str] = {}
        self._copying: dict[str, asyncio.Task[None]] = {}
        self._store.pins.append(lambda: {blob.digest for image in self._kept for blob in image.files})

    def start(self, supervisor: Supervisor) -> None:
        """Start the parts of the plugin."""
        supervisor.add("library", self)
        supervisor.add("fetcher", self.fetcher)
        supervisor.add_when("survey", lambda: self._host.kubeconfig, self._create_survey)

    async def run(self) -> None:
        """Work until cancelled."""
        self._reconciled = None
        self._copying.clear()
        self._read_tags()
        self._kept = self._images  # nothing may be deleted before the holders are known
        async with asyncio.TaskGroup() as self._tasks:
            # The sweep is no part of its own, because it would delete the files of tags that were never read.
            self._tasks.create_task(self.fetcher.blobs.run())
            if self._host.is_bridge:
                self._kept = []
                async for _ in self._host.changes():
                    self._read_tags()
            while True:
                await self._serve_while_needed()
                await self._host.wait_until(self._read_tags)

    def listing(self) -> list[dict[str, Any]]:
        """Describe each image, for the API."""
        self._read_tags()
        placement = self._placement()
        return [_describe(image, placement) for image in self._images]

    async def users(self) -> dict[str, Users]:
        """Ask the masters which workloads use each image. Return them by reference. Raises KairosError."""
        return await ask_masters(self._host, self._current_images(), self._answer_uses)

    async def handle(self, stream: Stream, request: Message) -> Message | None:
        """Answer a peer's request. Raises KairosError."""
        if request.get("request") == "uses":
            return await self._answer_uses(request)
        if request.get("request") == "progress":
            return self._own_progress(self._find(request.get("digest"))).to_json()
        return await self.fetcher.handle(stream, request)

    async def progress(self, sha256: str) -> TransferState:
        """Return how far the first node is that still copies the image with this index. Raises KairosError."""
        image = self._find(sha256)
        placement = self._placement()
        if not (copying := _copying(image, placement)):
            return TransferState(is_waiting=not placement.holders(image))
        if copying[0].peer == self._host.me.peer:
            return self._own_progress(image)
        request = {"request": "progress", "digest": sha256}
        return await ask_progress(self.fetcher.blobs.client, copying[0].peer, request)

    def examine(self) -> Sequence[Finding]:
        """Return the problems of this node's registry, and of the cluster's tags."""
        return list(self._findings())

    def _findings(self) -> Iterator[Finding]:
        if self._registry.problem:
            yield Finding(NAME, Severity.WRONG, self._registry.problem, Command("ss -ltnp"), kind=_REGISTRY_FAILED)
        if self._host.is_bridge:  # a command may ask before `run` has seen the last change
            self._read_tags()
        yield from pull_findings(self._host, self._images)
        placement = self._placement()
        yield from _limit_findings(placement)
        for image in self._images:
            if image.state != CURRENT or placement.may_be_unlisted(image):
                continue
            holders = placement.holders(image)
            push = Command(f"kairos image push {image.name}")
            problems = _describe(image, placement)["problems"]
            if not placement.all_holders(image):
                yield Finding(
                    NAME,
                    Severity.WRONG,
                    f"no node holds the image {image.name}",
                    push,
                    code="image-lost",
                    subject=image.name,
                )
            elif not holders:
                yield Finding(
                    NAME,
                    Severity.NOTE,
                    f"all nodes that hold the image {image.name} are offline",
                    push,
                    code="image-offline",
                    subject=image.name,
                )
            elif problems and len(holders) < COPIES:
                message = f"only {holders[0].name} holds the image {image.name}. {problems[0]}"
                yield Finding(
                    NAME,
                    Severity.NOTE,
                    message,
                    "free disk space on that node",
                    code="image-one-copy",
                    subject=image.name,
                )

    def metrics(self) -> Sequence[Metric]:
        """Return the gauges of the plugin."""
        placement = self._placement()
        current = [image for image in self._images if image.state == CURRENT]
        lost = sum(not placement.holders(image) and not placement.may_be_unlisted(image) for image in current)
        return (
            Metric("images", "Pushed images in the cluster", len(current)),
            Metric("images_without_holder", "Pushed images that no online node holds", lost),
            Metric("image_store_bytes", "Disk space of pushed images on this machine", self._store.used),
        )

    def _create_survey(self) -> Survey:
        self._survey = Survey(self._host, self._current_images)
        return self._survey

    async def _answer_uses(self, request: Message) -> Message:
        if self._survey is None:
            raise OperationError("Kubernetes is not ready")
        return await self._survey.answer(request)

    def _find(self, sha256: object) -> Image:
        found = [image for image in self._current_images() if image.files[0].digest == sha256]
        if not found:
            raise OperationError("the image was removed")
        return max(found, key=lambda image: image.time)

    def _own_progress(self, image: Image) -> TransferState:
        done = sum(map(self.fetcher.blobs.progress, image.files))
        total = sum(blob.size for blob in image.files)
        return TransferState(done=done, total=total, is_waiting=self.fetcher.is_cut_off(image.files[0]))

    def _current_images(self) -> list[Image]:
        self._read_tags()
        return self._images

    def _placement(self) -> Placement:
        members = list(self._host.cluster_members())
        entries = dict(self._host.cluster_entries(NAME))
        if self._known is None or self._known[0] != (members, entries):
            self._known = (members, entries), Placement(members, entries)
        return self._known[1]

    def _read_tags(self) -> bool:
        """Take over the signed tags, and delete the files that they no longer name. Return True if there are images."""
        values = self._host.signed_values(prefix(self._host.me.cluster))
        if values != self._values:
            self._images = distinct(read_images(values.values()))
            self._values = values  # only now, or a restart after a failure would take the images for removed
            before = self.fetcher.files
            self.fetcher.files = {}
            for image in self._images:
                for blob in image.files:
                    self.fetcher.files.setdefault(blob, []).append(image)
            for blob in before.keys() - self.fetcher.files.keys():
                self._store.remove(blob)
        return bool(self._images)

    async def _serve_while_needed(self) -> None:
        if self._images:
            serving = self._tasks.create_task(self._registry.run())
            self._announce()
            with suppress(TimeoutError):
                async with asyncio.timeout(SETTLE):
                    await self._host.wait_until(lambda: self._placement().is_complete)
            checking = self._tasks.create_task(self._check_regularly())
            await self._host.wait_until(lambda: not self._follow_ledger())
            serving.cancel()
            checking.cancel()
            self._reconciled = None
            await asyncio.wait([serving])
        self._host.publish(NAME, None)
        with suppress(OSError):
            self._store.directory.rmdir()  # after its next start, the agent then loads none of this

    def _announce(self) -> None:
        """Publish what the disk has, unless this node has an entry. Entries expire while a machine is off."""
        held = {image.id for image in self._images if self._has(image)}
        entry = self._host.cluster_entries(NAME).get(self._host.me.peer)
        self._host.publish(NAME, entry or {"held": sorted(held)[:MAX_HELD]})

    def _has(self, image: Image) -> bool:
        return all(map(self._store.has, image.files))

    async def _check_regularly(self) -> None:
        for check in itertools.count(1):
            await asyncio.sleep(RETRY)
            if check % HOURLY == 0:
                self._problems.clear()
            if check % DAILY == 0:
                for blob in {blob for image in self._duties for blob in image.files}:
                    await self._store.is_intact(blob)
            self._reconcile()

    def _follow_ledger(self) -> bool:
        """Like `_reconcile`, but do nothing after the many changes that concern neither images nor members."""
        if not self._read_tags():
            return False
        current = (self._images, self._placement())
        if current == self._reconciled:
            return True
        self._reconciled = current
        return self._reconcile()

    def _reconcile(self) -> bool:
        """Start to copy the images that this node should hold, and publish its entry. Return False without images."""
        if not self._read_tags():
            return False
        placement = self._placement()
        me = self._host.me.peer
        if all(node.peer != me for node in placement.nodes):
            self._announce()
            return True
        self._duties = [image for image in self._images if placement.should_hold(image, me)]
        self._kept = [image for image in self._images if not placement.is_spare(image, me)]
        missing = {image.push_id: image for image in self._duties if not self._has(image)}
        for push_id in missing.keys() - self._copying.keys():
            self._copying[push_id] = self._tasks.create_task(self._copy(missing[push_id]))
        for push_id in self._copying.keys() - missing.keys():
            self._copying.pop(push_id).cancel()
        held = {image.id for image in self._duties if image.push_id not in missing}
        others = {image.push_id for image in self._images if image.id not in held}
        self._problems = {push_id: text for push_id, text in self._problems.items() if push_id in others}
        problems = dict(list(self._problems.items())[-MAX_PROBLEMS:])
        self._host.publish(NAME, {"held": sorted(held)[:MAX_HELD], "problems": problems})
        return True

    async def _copy(self, image: Image) -> None:
        """Fetch the files of an image, until `_reconcile` cancels this."""
        timer = StallTimer(RECONNECT_TIME)
        while True:
            try:
                async with self.fetcher.blobs.client.keep_open():
                    for blob in reversed(image.files):  # in the order of a pull
                        if not self._store.has(blob):
                            await self.fetcher.fetch(blob)
            except KairosError as error:
                state = self._own_progress(image)
                timer.update(state.done)
                if state.is_waiting:
                    timer.reset()
                # A problem would give the image to another node, which would start from zero.
                if isinstance(error, OutageError) and not timer.is_over:
                    await asyncio.sleep(RETRY if state.is_waiting else timer.pause)
                    continue
                self._problems.setdefault(image.push_id, str(error).encode()[:MAX_TEXT].decode(errors="ignore"))
            self._reconcile()
            await asyncio.sleep(RETRY)


def _limit_findings(placement: Placement) -> Iterator[Finding]:
    for node in placement.full:
        message = f"{node.name} has reached the limit of {MAX_HELD} images, counting earlier ones. A push may fail"
        remedy = Remedy("remove some images. See: ", Command("kairos image list"))
        yield Finding(NAME, Severity.NOTE, message, remedy, code="too-many-images", subject=node.name)


def _copying(image: Image, placement: Placement) -> list[Node]:
    ended = (*placement.holders(image), *placement.failed(image))
    return [node for node in placement.chosen(image) if node not in ended]


def _describe(image: Image, placement: Placement) -> dict[str, Any]:
    holders = placement.holders(image)
    failed = placement.failed(image)
    return {
        **{name: getattr(image, name) for name in ("name", "state", "reference", "digest", "time")},
        "architectures": list(image.architectures),
        "size": sum(blob.size for blob in image.files),
        "holders": [node.name for node in holders],
        "held_by": [str(node.peer) for node in placement.all_holders(image)],  # also offline nodes
        "copying": [node.name for node in _copying(image, placement)],
        "problems": [f"{node.name}: {node.problems[image.push_id]}" for node in failed],
    }
