"""Signs orders with the operator's key and sends them to an agent, which never sees the key."""

from __future__ import annotations

import secrets
import time
from base64 import b64decode, b64encode
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from kairos_core.api.client import ApiClient, NotFoundError
from kairos_core.cli.operator_key import VARIABLE, key_files, read_keys
from kairos_core.crypto.identity import Identity
from kairos_core.errors import ControlError
from kairos_core.ledger.entry import unpack
from kairos_core.model import PeerId
from kairos_core.trust.secret_versions import SecretVersionSigner, has_inherited_secret
from kairos_core.trust.signed_orders import GENERATION, VALUE, Order, OrderBook, sign_order

AT_ONCE = 3
"""Orders in one request: so many of the largest fit its body."""


def read_book(client: ApiClient) -> OrderBook | None:
    """Fetch and verify the orders that an agent has; None if its network names no key. Raises KairosError."""
    try:
        answer = client.get("orders")
    except NotFoundError:  # an agent of a version without orders
        return None
    if answer["operator"] is None:
        return None
    former = map(PeerId.parse, answer.get("former", ()))  # older agents inherit nothing
    book = OrderBook(PeerId.parse(answer["operator"]), bytes.fromhex(answer["network"]), former)
    for order in (*answer["orders"], *answer.get("inherited", ())):
        book.restore(b64decode(order["signed"]))
    return book


@dataclass(frozen=True, slots=True)
class Signer:
    """The operator's key, with the agent that takes its orders and the orders that hold there."""

    client: ApiClient
    book: OrderBook
    key: Identity

    @classmethod
    def find(cls, client: ApiClient, purpose: str) -> Signer | None:
        """Return the signer for an agent's network, None if it names no key. `purpose` continues "needed to …".

        Raises ControlError when the key is not on this machine.
        """
        book = read_book(client)
        if book is None:
            return None
        keys = read_keys()
        for key in keys.values():
            if key.peer_id == book.operator:
                return cls(client, book, key)
        found = f"{next(iter(keys))} is another key" if keys else f"{key_files()[0]} is not there"
        raise ControlError(
            f"the operator's key {book.operator.short} is needed to {purpose}, and {found}. Run the command beside a "
            f"bridge on the machine where kairos create-config ran, name the key's file in ${VARIABLE}, or type its "
            "recovery phrase into: kairos operator recover. If both are lost, see: kairos operator adopt --help"
        )

    @classmethod
    def require(cls, client: ApiClient, purpose: str) -> Signer:
        """Return the signer as `find` does. Raises ControlError also when the network names no key."""
        signer = cls.find(client, purpose)
        if signer is None:
            raise ControlError(
                f"an operator's key is needed to {purpose}, and this network names none. Make one with `kairos "
                "operator create`, add the lines that it prints to the file of each machine that you still have, and "
                "start their agents again."
            )
        return signer

    @property
    def network(self) -> bytes:
        return self.book.network

    def current_eras(self) -> SecretVersionSigner:
        """Return a signer that can derive the current secret. Raises ControlError if a former key made it."""
        if has_inherited_secret(self.book):
            raise ControlError("a former operator's key made the network's secret. First run: kairos operator adopt")
        return SecretVersionSigner(self.key, self.book, secrets.token_bytes)

    def sign(self, kind: str, subject: str, body: Mapping[str, Any]) -> Order:
        """Sign an order that replaces the one for its subject. Raises ControlError when it is too large.

        The serial is the time in milliseconds, so the later order holds even if the agent missed the earlier one.
        """
        held = self.book.get(kind, subject)
        serial = max(int(time.time() * 1000), held.serial + 1 if held and not self.book.is_inherited(held) else 0)
        try:
            return sign_order(Order(kind, subject, serial, body), self.key, self.network)
        except ValueError as error:
            raise ControlError(str(error)) from error

    def send(self, *orders: Order) -> None:
        """Give orders to the agent, AT_ONCE in a request; on return it has saved them. Raises ControlError."""
        texts = [b64encode(order.raw).decode() for order in orders]
        for at in range(0, len(texts), AT_ONCE):
            self.client.put({"orders": texts[at : at + AT_ONCE]}, "orders")
        for order in orders:
            self.book.take(order.raw)

    @staticmethod
    def signed_values(client: ApiClient, prefix: str) -> Mapping[str, Any]:
        """Return the operator's values, as `JobHost.signed_values` does. Needs no key. Raises KairosError."""
        book = read_book(client)
        return book.signed_values(prefix) if book is not None else {}

    def set_value(self, key: str, value: Any) -> None:
        """Sign a value and send it; None withdraws it. Raises ControlError."""
        self.send(self.sign(VALUE, key, {} if value is None else {"value": value}))

    def subject(self, node: str) -> Mapping[str, Any]:
        """Describe the node with this name or peer id, as `api.orders.SubjectShape` does. Raises ControlError."""
        return dict(self.client.get("drafts", "nodes", node))

    def confirm(self, draft: Mapping[str, Any]) -> None:
        """Order that a cluster, as the agent has drafted it, is the one of its generation. Raises ControlError."""
        self.send(self.sign(GENERATION, draft["subject"], unpack(b64decode(draft["body"]))))

    def confirm_undisputed(self) -> None:
        """Confirm the cluster if all nodes follow it, so that no later claim holds new machines up.

        Nobody was asked, so the serial falls with time and is below those of `sign`: this replaces no earlier order,
        even where a thief keeps that from the agent.
        """
        if draft := self.client.get("drafts", "cluster"):
            order = Order(GENERATION, draft["subject"], (1 << 40) - int(time.time()), unpack(b64decode(draft["body"])))
            self.send(sign_order(order, self.key, self.network))
