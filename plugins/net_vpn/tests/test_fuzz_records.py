"""Random records from malicious members, and the fuzzer's corpus. The actions and invariants are in fuzz/."""

from __future__ import annotations

import sys
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from kairos_net_vpn.records.drops import Refused

FUZZ = Path(__file__).parent / "fuzz"
sys.path.insert(0, str(FUZZ))
hostile: Any = import_module("hostile")
surfaces: Any = import_module("surfaces")
frames: Any = import_module("frames")

LIKELY = st.integers(0, 7) | st.integers(0, 255)
"""One fuzzer choice, biased towards the first options, which are the common cases."""
MOVES = st.lists(LIKELY, min_size=1, max_size=300).map(bytes)


@settings(max_examples=150, deadline=None)
@given(MOVES)
@example(b"")
def test_malicious_or_corrupted_datagrams_never_deliver_a_forged_packet(moves: bytes) -> None:
    hostile.attack(moves)


@pytest.mark.parametrize("file", sorted((FUZZ / "corpus").iterdir()), ids=lambda file: file.name)
def test_no_input_in_the_fuzzer_corpus_causes_a_failure(file: Path) -> None:
    surfaces.play(file.read_bytes())


def test_the_fuzzer_corpus_reaches_both_the_receive_and_send_code() -> None:
    """A harness that rejects every input would find no bugs."""
    reached: set[str] = set()
    for file in sorted((FUZZ / "corpus").iterdir()):
        surface, *moves = file.read_bytes()
        if surfaces.SURFACES[surface % len(surfaces.SURFACES)] is not hostile.attack:
            continue
        attack = hostile.Attack(bytes(moves))
        attack.run()
        reached |= attack.victim.reached
    assert reached == {"packets", "super-packets", "relayed", "answered"}


def test_the_fuzzers_own_checks_detect_forged_and_malformed_frames() -> None:
    packet = b"\x45\0\0\x1e" + bytes(4) + b"\x40\xfd\0\0" + b"\x0a\1\0\1\x0a\1\0\x09"
    frame = bytes(10) + packet + b"ABCDEFGHIJ"
    assert frames.is_made_of(frame, [b"xx" + frame])
    assert frames.is_made_of(frame, [b"ABCDE", b"FGHIJ"])
    assert not frames.is_made_of(frame, [b"ABCDE", b"FGHI"])
    assert not frames.is_made_of(frame, [])
    assert frames.check_frame(frame) == (b"\x0a\1\0\1", b"\x0a\1\0\x09")
    for broken in (frame[:-1], frame[:29], bytes(10) + b"\x55" + frame[11:], b"\0\1" + frame[2:], b"\1" + frame[1:]):
        with pytest.raises((AssertionError, Refused)):
            frames.check_frame(broken)
