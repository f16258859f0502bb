"""Mutation tests of secret rotation: the scenario `rotations` must catch each injected bug."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from kairos_core.crypto.keyring import Keyring
from kairos_core.trust import enrollment, secret_rotation, secret_versions, signed_orders
from kairos_core.trust.enrollment import EnrollmentProtocol
from kairos_core.trust.known_members import KnownMembers
from kairos_testing.simulator.scenarios import SCENARIOS
from kairos_testing.simulator.trial import play

pytestmark = pytest.mark.simulation

Patch = pytest.MonkeyPatch


def the_newest_secret_version_wins(patch: Patch) -> None:
    def newest(book: signed_orders.OrderBook) -> secret_versions.SecretHistory:
        lineage = secret_versions.read_secret_history(book)
        return replace(lineage, heads=tuple(sorted(lineage.heads, key=lambda era: len(era.follows))[-1:]))

    patch.setattr(secret_rotation, "read_secret_history", newest)


def no_enrollment(patch: Patch) -> None:
    patch.setattr(EnrollmentProtocol, "receive", lambda *_: False)


def the_enrollment_key_rotates_too(patch: Patch) -> None:
    offer = EnrollmentProtocol.offer
    patch.setattr(enrollment, "enrollment_key", lambda keyring: keyring.key(0))
    patch.setattr(EnrollmentProtocol, "offer", lambda self, bundle: (offer(self, bundle), self._use_key()))


def sealed_to_live_members_only(patch: Patch) -> None:
    members = KnownMembers.members
    patch.setattr(KnownMembers, "members", lambda self, alive: [each for each in members(self, alive) if each.is_alive])


def the_network_id_follows_the_secret(patch: Patch) -> None:
    """Make a starting node derive the network id from its saved secret instead of the token."""
    switch, make = Keyring.switch, secret_rotation.SecretRotation.__init__

    def opening(self: secret_rotation.SecretRotation, *parts: object) -> None:
        make(self, *parts)
        self.update()

    def renaming(self: Keyring, secret: bytes) -> None:
        switch(self, secret)
        self.network = self.current_secret("network id")[:16]

    patch.setattr(Keyring, "switch", renaming)
    patch.setattr(secret_rotation.SecretRotation, "__init__", opening)


def the_hash_of_a_secret_needs_no_signature(patch: Patch) -> None:
    patch.setattr(signed_orders, "is_signed_by", lambda *_: True)


def members_need_no_proof(patch: Patch) -> None:
    patch.setattr(secret_rotation.SecretRotation, "counts", lambda *_: True)


@pytest.mark.parametrize(
    ("mutate", "reason"),
    [
        (the_newest_secret_version_wins, "an attacker has the current secret"),
        (no_enrollment, "a member is locked out"),
        (the_enrollment_key_rotates_too, "a member is locked out"),
        (sealed_to_live_members_only, "a member is locked out"),
        (the_network_id_follows_the_secret, "as alive"),
        (the_hash_of_a_secret_needs_no_signature, "an attacker has the current secret"),
        (members_need_no_proof, "created with the old token"),
    ],
)
def test_the_rotation_scenario_catches_an_injected_bug(
    mutate: Callable[[Patch], None], reason: str, monkeypatch: Patch
) -> None:
    mutate(monkeypatch)
    failures = (play(SCENARIOS["rotations"], seed).failure for seed in range(40))
    assert any(failure is not None and reason in failure.reason for failure in failures)
