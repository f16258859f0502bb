"""Secret rotation: from signed orders to a node's keys, the non-members that it hides, and its known members."""

import base64
from dataclasses import replace
from random import Random
from typing import Any

import pytest

from kairos_core.cluster.removal.non_members import NonMembers
from kairos_core.cluster.removal.peer_filter import PeerFilter
from kairos_core.crypto.identity import Identity, recipient_key_of
from kairos_core.crypto.keyring import Keyring
from kairos_core.crypto.token import VERSION_WITH_SECRETS, Terms, format_token, new_token, parse_token
from kairos_core.errors import ConfigError, ProtocolError
from kairos_core.health import rotation_checks
from kairos_core.health.rotation_checks import examine_eras, waiting_finding
from kairos_core.ledger.buckets import AWAY, PEERS
from kairos_core.ledger.entry import LEASE, pack, unpack
from kairos_core.ledger.ledger import Ledger, draft
from kairos_core.model import PeerId, Severity
from kairos_core.trust.known_members import KnownMembers
from kairos_core.trust.proof import PROOF
from kairos_core.trust.secret_rotation import SecretRotation, decode_bundle
from kairos_core.trust.secret_versions import ADOPTING, SecretVersionSigner, adoption_id, can_seal_to
from kairos_core.trust.signed_orders import REVOKE, VALUE, Order, OrderBook, sign_order

RANDOM = Random(1)
OPERATOR = Identity(bytes(32))
TOKEN = new_token(RANDOM.choice, operator=OPERATOR.peer_id)
FIRST = Keyring(TOKEN)
NOON = 1_800_000_000.0


class Machine:
    def __init__(self, name: str, *keys: Identity, **terms: Any) -> None:
        self.name, self.identity = name, Identity(name.encode().ljust(32))
        self.peer, self.keyring = self.identity.peer_id, Keyring(TOKEN)
        self.book, self.ledger = OrderBook(OPERATOR.peer_id, FIRST.network), Ledger(FIRST.network)
        self.rotation = SecretRotation(self.keyring, self.book, Terms(**terms), self.identity, *keys)
        self.screen = PeerFilter(self.peer)
        self.non_members = NonMembers(self.rotation, self.ledger, self.screen)
        self.known = KnownMembers(self.rotation, self.ledger, self.peer)
        self.hear([])

    def hear(self, orders: list[Order]) -> bytes:
        for order in orders:
            self.book.take(order.raw)
        self.rotation.update()
        self.non_members.update()
        return self.keyring.current_secret("test")

    @property
    def signer(self) -> SecretVersionSigner:
        return SecretVersionSigner(OPERATOR, self.book, RANDOM.randbytes)

    def rotate(self, *others: Machine) -> list[Order]:
        orders = self.signer.rotate([each.peer for each in (self, *others)])
        self.hear(orders)
        return orders

    def read(self, author: Machine, bucket: str, value: Any) -> None:
        self.ledger.write(author.identity, draft(author.peer, bucket, str(author.peer), value), NOON)

    def meet(self, *others: Machine) -> None:
        for other in others:
            self.read(other, PEERS, {"name": other.name, PROOF: other.rotation.proof(other.peer)})

    @property
    def members(self) -> set[PeerId]:
        return {each.peer for each in self.known.members(())}


def test_a_peer_id_can_be_converted_to_its_public_encryption_key() -> None:
    for identity in (Identity(RANDOM.randbytes(32)) for _ in range(20)):
        assert recipient_key_of(identity.peer_id) == identity.recipient_key().public_key().public_bytes_raw()
    assert not any(can_seal_to(PeerId(y.to_bytes(32, "little"))) for y in (0, 1, 2**255 - 20))


def test_a_secret_rotation_keeps_the_network_id_and_the_names_used_for_discovery() -> None:
    a = Machine("a")
    assert a.keyring.accepted(NOON) == FIRST.accepted(NOON)
    a.rotate()
    keys = (*a.keyring.accepted(NOON), *FIRST.accepted(NOON))
    assert len({key.label for key in keys}) == len({key.derive("x") for key in keys}) == 8
    assert (a.keyring.network, a.keyring.secret("x")) == (FIRST.network, FIRST.secret("x"))
    assert a.keyring.rendezvous(NOON) == FIRST.rendezvous(NOON)


def test_only_the_recipients_of_a_rotation_switch_to_the_new_secret() -> None:
    a, b, c = map(Machine, "abc")
    orders = a.rotate(b)
    assert a.hear([]) == b.hear(orders) == Machine("bridge", OPERATOR).hear(orders)
    assert c.hear(orders) not in (a.hear([]), FIRST.secret("test"))
    assert waiting_finding(c.rotation, c.peer).remedy.endswith(f"kairos admit {c.peer}")
    assert c.hear(a.signer.admit([c.peer])) == a.hear([])
    assert waiting_finding(c.rotation, c.peer) is None


def test_a_secret_version_takes_effect_only_when_all_its_parts_have_arrived() -> None:
    a = Machine("a")
    missing, *others = a.signer.rotate([a.peer, *(Identity(RANDOM.randbytes(32)).peer_id for _ in range(200))])
    assert a.hear(others) == FIRST.secret("test") != a.hear([missing])
    assert len(a.rotation.lineage.recipients) == 201


def test_a_machine_excluded_by_either_of_two_concurrent_secret_rotations_stays_excluded() -> None:
    a, b, x, y = map(Machine, "abxy")
    crossed = a.rotate(b, x) + b.rotate(a, y)
    assert a.hear(crossed) == b.hear(crossed) not in (x.hear(crossed), y.hear(crossed))
    [finding] = examine_eras(a.rotation, ())
    assert ("2 rotations happened" in finding.message, finding.remedy) == (True, "kairos rotate")
    assert a.members == {a.peer, b.peer}
    last = a.rotate(b)
    a.book.expire(NOON)
    assert a.hear(crossed) == b.hear(last)
    assert sorted(o.raw for o in a.book) == sorted(o.raw for o in last) == decode_bundle(a.rotation.bundle())
    assert not list(examine_eras(a.rotation, ()))


def test_doctor_reports_a_revoked_machine_until_the_secret_is_rotated() -> None:
    a, x = map(Machine, "ax")
    a.rotate(x)
    a.hear([sign_order(Order(REVOKE, str(x.peer), 1), OPERATOR, FIRST.network)])
    assert [finding.verdict for finding in examine_eras(a.rotation, ())] == [Severity.WRONG]
    a.rotate()
    assert not list(examine_eras(a.rotation, ()))


def test_the_secret_in_a_newer_token_takes_priority_over_older_signed_orders() -> None:
    a = Machine("a")
    older, newer = a.rotate(), a.rotate()
    new = Machine("new", secrets=a.signer.secrets())
    assert new.hear([]) == new.hear(older) == new.hear(newer) == a.hear([])
    assert new.hear(a.rotate()) != a.hear([])


def test_concurrent_first_approvals_create_the_same_secret_version() -> None:
    a, b = Machine("a", approve=True), Machine("b", approve=True)
    assert len({a.hear([]), b.hear([]), FIRST.secret("test")}) == 3
    assert a.hear(a.signer.admit([a.peer])) == b.hear(b.signer.admit([b.peer]))


@pytest.mark.parametrize(
    ("terms", "damage"),
    [({"secrets": (b"\xab" * 32, bytes(32))}, (b"abab", b"abac")), ({"approve": True}, (b"approve", b"apprive"))],
)
def test_a_version_2_token_round_trips_and_detects_damage(terms: Any, damage: tuple[bytes, bytes]) -> None:
    token = replace(TOKEN, kairos=replace(TOKEN.kairos, version=VERSION_WITH_SECRETS, **terms))
    assert parse_token(format_token(token)) == token
    assert "secrets" not in repr(token)
    with pytest.raises(ConfigError, match="incomplete"):
        parse_token(base64.b64encode(base64.b64decode(format_token(token)).replace(*damage)).decode())


def test_identities_without_the_current_secret_are_not_listed_as_members() -> None:
    a, off, old, copying, nameless = map(Machine, ("a", "off", "old", "copying", "nameless"))
    a.meet(off, old)
    a.known.update()
    a.rotate(off)
    new = Machine("new", secrets=a.signer.secrets())
    a.read(new, "vpn", {})
    a.meet(new)
    a.read(copying, PEERS, {PROOF: new.rotation.proof(new.peer)})
    a.read(nameless, AWAY, {"eras": list(a.rotation.eras), "machines": [[nameless.peer.public_key, "x"]]})
    assert a.screen.hidden == {old.peer, copying.peer, nameless.peer}
    assert a.members == {a.peer, off.peer, new.peer}


def test_a_bridge_lists_offline_machines_but_not_machines_that_left_the_network() -> None:
    a, away, left, bridge = map(Machine, ("a", "away", "left", "bridge"))
    a.meet(away, left)
    assert a.known.update() is None
    a.read(left, PEERS, None)
    a.known.update()
    a.ledger.expire(NOON + 2 * LEASE)
    restarted = KnownMembers(a.rotation, a.ledger, a.peer, unpack(pack(a.known.memory)))
    bridge.meet(a)
    bridge.read(a, AWAY, restarted.update())
    assert [each.name for each in bridge.known.members(())] == ["a", "away"]


@pytest.mark.parametrize(("count", "network_id"), [(1, "prod"), (70, "x" * 253)], ids=["one", "too many for an entry"])
def test_a_bridge_learns_the_cluster_of_machines_whose_entries_have_expired(count: int, network_id: str) -> None:
    a, bridge = map(Machine, ("a", "bridge"))
    for number in range(count):
        a.read(Machine(f"away-{number}"), PEERS, {"name": "away", "network_id": network_id})
    a.known.update()
    a.ledger.expire(NOON + 2 * LEASE)
    restarted = KnownMembers(a.rotation, a.ledger, a.peer, unpack(pack(a.known.memory)))
    bridge.meet(a)
    bridge.read(a, AWAY, restarted.update())
    assert {each.network_id for each in bridge.known.members(()) if each.name == "away"} == {network_id}


def test_a_machine_that_publishes_no_proof_of_the_secret_cannot_follow_a_rotation() -> None:
    a, b, old = map(Machine, ("a", "b", "old"))
    a.meet(b)
    a.read(old, PEERS, {"name": "old\x1b"})
    assert [(each.name, each.can_follow) for each in a.known.members(())] == [("b", True), ("old?", False)]


@pytest.mark.parametrize("junk", [1, "ab", {"a": 1}, [1], [[b"short", "x"]], [["x" * 32, "x"]], [[1, 2, 3]]])
def test_malformed_member_lists_and_enrollment_data_are_ignored(junk: Any) -> None:
    a, b = map(Machine, "ab")
    a.read(b, AWAY, {"eras": [], "machines": junk})
    assert a.members == set()
    with pytest.raises(ProtocolError):
        decode_bundle(pack(junk))


def test_the_secret_can_be_rotated_after_machines_are_reinstalled_with_a_newer_token() -> None:
    new = Machine("new", secrets=(bytes(32),))
    assert new.hear([]) != new.hear(new.signer.rotate([new.peer], after=new.rotation.eras))
    assert not new.rotation.is_waiting


NEW_KEY = Identity(b"n" * 32)


def replace_key(machine: Machine) -> None:
    """Restart a machine with its saved orders and a new operator key."""
    saved, machine.keyring = list(machine.book), Keyring(TOKEN)
    machine.book = OrderBook(NEW_KEY.peer_id, FIRST.network, [OPERATOR.peer_id])
    for order in saved:
        machine.book.restore(order.raw)
    machine.rotation = SecretRotation(machine.keyring, machine.book, Terms(), machine.identity)
    machine.known = KnownMembers(machine.rotation, machine.ledger, machine.peer)
    machine.rotation.update()


def test_replacing_the_operator_key_keeps_the_secret_and_the_revocations() -> None:
    member, absent, stolen = map(Machine, ("member", "absent", "stolen"))
    old = [sign_order(Order(REVOKE, str(stolen.peer), 1), OPERATOR, FIRST.network), *member.rotate(absent)]
    secret = member.hear(old)
    for machine in (member, absent, stolen):
        replace_key(machine)
    assert (member.hear([]), member.book.revoked) == (secret, {stolen.peer})
    assert [each.commands for each in examine_eras(member.rotation, ())] == [("kairos operator adopt",)]
    rotation = SecretVersionSigner(NEW_KEY, member.book, RANDOM.randbytes).rotate(member.members)
    assert member.hear(rotation) == absent.hear(rotation) not in (secret, stolen.hear(rotation))
    assert sorted(decode_bundle(member.rotation.bundle())) == sorted(order.raw for order in rotation)


def test_an_unfinished_replacement_of_the_key_is_a_problem_only_in_its_own_network() -> None:
    member = Machine("member")
    replace_key(member)

    def problems(serial: int, body: dict[str, str]) -> list[tuple[str, Severity]]:
        member.hear([sign_order(Order(VALUE, ADOPTING, serial, body), NEW_KEY, FIRST.network)])
        return [(each.code, each.verdict) for each in examine_eras(member.rotation, ())]

    assert problems(1, {"value": adoption_id(member.book)}) == [("key-replacement-unfinished", Severity.WRONG)]
    assert problems(2, {}) == []
    assert problems(3, {"value": adoption_id(OrderBook(NEW_KEY.peer_id, b"another network"))}) == []


def test_a_member_that_still_trusts_the_old_operator_key_blocks_a_secret_rotation() -> None:
    member, recipient = Machine("member"), Machine("recipient")
    recipient.hear(member.rotate(recipient))
    renewed = Machine("renewed", secrets=member.signer.secrets())
    member.meet(recipient, renewed)
    replace_key(member)
    rows = {each.name: each.can_follow for each in member.known.members(()) if each.peer != member.peer}
    assert rows == {"recipient": False, "renewed": False}


def test_new_orders_signed_with_a_replaced_operator_key_are_rejected() -> None:
    member = Machine("member")
    member.hear([sign_order(Order(kind, "a", 2**64 - 1), OPERATOR, FIRST.network) for kind in ("role", "operator")])
    replace_key(member)
    assert [order.kind for order in member.book] == ["role"]
    with pytest.raises(ProtocolError):
        member.book.take(sign_order(Order("role", "b", 1), OPERATOR, FIRST.network).raw)
    order = sign_order(Order("role", "a", 1), NEW_KEY, FIRST.network)
    member.hear([order])
    assert list(member.book) == [order]


def test_the_approvals_of_1999_machines_fit_and_many_more_are_reported_until_a_rotation(monkeypatch) -> None:
    a = Machine("a")
    a.hear(a.rotate())
    peers = [Identity(RANDOM.randbytes(32)).peer_id for _ in range(50)]
    before = len(a.rotation.bundle())
    a.hear(a.signer.admit(peers))
    size = len(a.rotation.bundle())
    assert before + (size - before) / len(peers) * 1999 < rotation_checks.WARN_AT * rotation_checks.MAX_BUNDLE
    for limit, severity in ((size, Severity.NOTE), (size - 1, Severity.WRONG)):
        monkeypatch.setattr(rotation_checks, "MAX_BUNDLE", limit)
        [finding] = examine_eras(a.rotation, ())
        assert (finding.code, finding.verdict) == ("too-many-approvals", severity)
    a.hear(a.signer.rotate([a.peer, *peers]))
    assert not list(examine_eras(a.rotation, ()))


def test_a_proof_shows_another_operator_key_but_an_earlier_secret_does_not() -> None:
    a, b = Machine("a"), Machine("b")

    def has_other_key(reader: Machine, proof: bytes, *, is_alive: bool) -> bool:
        entry = draft(b.peer, PEERS, str(b.peer), {PROOF: proof})
        return reader.rotation.has_other_key(entry, is_alive=is_alive)

    first = b.rotation.proof(b.peer)
    assert has_other_key(a, b.rotation.proof(b.peer, a.peer), is_alive=False)
    assert not has_other_key(a, first, is_alive=True)
    orders = a.rotate(b)
    assert not has_other_key(a, first, is_alive=True)
    b.hear(orders)
    assert has_other_key(a, b.rotation.proof(b.peer, a.peer), is_alive=True)

    late = Machine("late")
    late.hear([*orders, *a.rotate(b, late)])
    assert not has_other_key(late, b.rotation.proof(b.peer), is_alive=False)  # it never had the secret in between
