"""Runs the node's `SignedOrders` state machine, and saves the signed orders in a file."""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from kairos_core.crypto.identity import Identity
from kairos_core.crypto.keyring import Keyring
from kairos_core.crypto.token import Terms
from kairos_core.errors import ProtocolError, StoreError
from kairos_core.host.damaged_files import is_lines, keep_copy, read_intact
from kairos_core.host.files import write_whole
from kairos_core.host.threads import uninterrupted
from kairos_core.model import PeerId
from kairos_core.node.signed_orders import SignedOrders
from kairos_core.runtime.gossip_driver import GossipDriver
from kairos_core.runtime.order_preview import OrderPreview
from kairos_core.runtime.reconciler_driver import ReconcilerDriver
from kairos_core.trust.approvals import Approvals
from kairos_core.trust.signed_orders import TOKEN_KEY, OrderBook

logger = logging.getLogger(__name__)

APPLY_AFTER = 1.0
"""Seconds after which orders apply although the disk is still writing them, as they do after a failed save.

Peers with a faster disk have switched to a new secret by then, and take this node for offline after five seconds.
"""


class OrderFile:
    """The file that stores signed orders, one per line, so that a damaged line does not affect the others.

    The token's orders have a file of their own, so that a start without `p2p.operator` overwrites no revocation.
    """

    def __init__(self, state: Path, book: OrderBook) -> None:
        """Load the saved signed orders into `book`. Raises StoreError if a file exists but cannot be read."""
        self.book = book
        self.error: str | None = None  # of the last save
        self._file = of_token = state / f"token-orders-{book.network.hex()[:8]}"
        self._written: bytes | None = None
        if book.has_operator_key:
            self._file = state / f"orders-{book.network.hex()[:8]}"
            self._load(self._file)
        if book.token_key is not None:
            self._load(of_token)

    def save(self, raws: Iterable[bytes]) -> bool:
        """Overwrite the file and its second copy with the given signed orders; return True on success."""
        is_written = self.write(raws)
        self.copy()
        return is_written

    def write(self, raws: Iterable[bytes]) -> bool:
        """Like `save`, but without the second copy."""
        content = "".join(f"{raw.hex()}\n" for raw in raws).encode()
        try:
            write_whole(self._file, content)
        except OSError as error:
            self.error = f"{self._file} cannot be saved: {error.strerror}. Free some space, or check the disk"
            logger.error("%s", self.error)
        else:
            self.error = None
            self._written = content
        return self.error is None

    def copy(self) -> None:
        """Bring the second copy up to date with the last successful `write`."""
        if self._written is not None:
            keep_copy(self._file, self._written)

    def _load(self, file: Path) -> None:
        for number, line in enumerate(_read_lines(file), 1):
            try:
                self.book.restore(bytes.fromhex(line))
            except ValueError, ProtocolError:
                logger.error("line %d of %s is ignored: it is damaged, or signed with another key", number, file)


def _read_lines(file: Path) -> list[str]:
    """Return the lines of a file. If it is damaged, add its complete lines to those of its copy. Raises StoreError."""
    try:
        found = file.read_bytes()
        content = b""
        with suppress(FileNotFoundError):
            content = read_intact(file, is_lines)
    except FileNotFoundError:
        return []
    except OSError as error:
        raise StoreError(f"cannot read {file}: {error.strerror}. Check its owner and the disk") from error
    if content != found:
        complete = filter(is_lines, found.splitlines(keepends=True))
        content = b"".join(dict.fromkeys((*content.splitlines(keepends=True), *complete)))
        if content:
            with suppress(OSError):  # the agent must start on a full disk too
                write_whole(file, content)
    keep_copy(file, content or None)
    return content.decode().split()


def load_orders(state: Path, keyring: Keyring, operator: PeerId | None, terms: Terms) -> OrderFile:
    """Load the saved orders of a node that trusts this operator key, or else the token. Raises StoreError."""
    token_key = Identity(keyring.secret(f"job {TOKEN_KEY}")).peer_id
    former = record_operator(state, keyring.network, operator, terms.operator) if operator else ()
    return OrderFile(state, OrderBook(operator or token_key, keyring.network, former, token_key))


def record_operator(state: Path, network: bytes, operator: PeerId, of_token: PeerId | None) -> list[PeerId]:
    """Save `operator` as a trusted operator key, and return all keys that this machine has trusted. Raises StoreError.

    The key in the token need not be saved.
    """
    file = state / f"operators-{network.hex()[:8]}"
    keys = [of_token] if of_token else []
    for word in _read_lines(file):
        with suppress(ValueError):  # the orders of a damaged key are logged as left out
            keys.append(PeerId.parse(word))
    if operator not in keys:
        keys.append(operator)
        content = "".join(f"{key}\n" for key in dict.fromkeys(keys)).encode()
        try:
            write_whole(file, content)
            keep_copy(file, content)
        except OSError as error:  # a full disk must not stop the agent; the next start tries again
            logger.error("cannot save %s: %s. Free some space, or check the disk", file, error.strerror)
    return list(dict.fromkeys(keys))


class SignedOrdersDriver:
    """Connects one node's `SignedOrders` to its disk and its event loop."""

    def __init__(self, governance: SignedOrders, file: OrderFile, driver: GossipDriver, *, guards_routes: bool) -> None:
        self.book = governance.book
        self.approvals = Approvals(self.book, guards_routes) if self.book.has_operator_key else None
        self._orders = governance
        self._file = file
        self._driver = driver
        self._latest: list[bytes] = []
        self._saving = asyncio.Lock()
        self._writing = threading.Lock()

    @property
    def save_error(self) -> str | None:
        """The reason why the signed orders could not be saved on disk."""
        return self._file.error

    @property
    def is_open(self) -> bool:
        """See `SignedOrders.is_open`."""
        return self._orders.is_open

    def drafts(self, reconciler: ReconcilerDriver) -> OrderPreview:
        """Return the object (`OrderPreview`) that gives CLI commands the data for an order before they sign it."""
        return OrderPreview(self._driver, reconciler)

    def check(self, raws: Sequence[bytes]) -> None:
        """Raise ControlError if `submit` would reject these orders."""
        self._orders.check(raws)

    async def submit(self, raws: Sequence[bytes]) -> None:
        """Accept, publish and save the administrator's signed orders, all or none. Raises ControlError, StoreError."""
        self._driver.tick()
        self._orders.give(raws)
        await self.save()
        self._require_saved()

    async def save(self) -> None:
        """Run the node's pending ledger work. Save any new signed orders to disk, and then apply them."""
        self._driver.flush()
        if not self._orders.is_saved:
            await uninterrupted(self._wait_for_disk())

    def give(self, raws: Sequence[bytes]) -> None:
        """Like `submit`, but the event loop stands still until the disk has finished."""
        self._driver.tick()
        self._orders.give(raws)
        self.flush()
        self._require_saved()

    def flush(self) -> None:
        """Like `save`, but the event loop stands still until the disk has finished."""
        if (raws := self._driver.flush().orders) is not None:
            self._latest = raws
            self._apply(is_on_disk=self._write_latest())
            self._copy()

    async def run(self) -> None:
        """Run the timer of `SignedOrders` until cancelled."""
        while True:
            self._driver.tick()
            self._orders.handle_timer()
            await self.save()
            await self._driver.until(self._orders.next_timer)

    async def _wait_for_disk(self) -> None:
        saving = asyncio.create_task(self._save_and_apply())
        await asyncio.wait([saving], timeout=APPLY_AFTER)
        while not saving.done():
            self._driver.tick()
            self._orders.handle_timer()  # takes the orders that have arrived through the ledger meanwhile
            self._apply(is_on_disk=False)
            await asyncio.wait([saving], timeout=APPLY_AFTER)
        saving.result()

    async def _save_and_apply(self) -> None:
        async with self._saving:
            while not self._orders.is_saved:
                version = self.book.version
                self._latest = [order.raw for order in self.book]
                is_on_disk = await asyncio.to_thread(self._write_latest)
                if version == self.book.version:  # otherwise an order has arrived meanwhile, and is not in the file
                    self._apply(is_on_disk=is_on_disk)
                    await asyncio.to_thread(self._copy)
                    return

    def _write_latest(self) -> bool:
        with self._writing:  # `flush` may be called while a thread writes
            return self._file.write(self._latest)

    def _copy(self) -> None:
        with self._writing:
            self._file.copy()

    def _apply(self, *, is_on_disk: bool) -> None:
        self._driver.tick()
        self._orders.saved(is_on_disk=is_on_disk)
        self._driver.flush()

    def _require_saved(self) -> None:
        if self.save_error:
            raise StoreError(f"the signed order was accepted, but {self.save_error}")
