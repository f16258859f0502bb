"""A distributed lock that lets only one master at a time change machines. No I/O.

The lock is safe even if a master's copy of the ledger is outdated.

A master that wants the lock takes a ticket above the highest that it has seen. Every master publishes that highest
ticket, and so promises that its own next ticket will be higher. The lowest ticket wins once all masters have
made that promise, so one silent master stops all turns of masters.

Source: Ricart and Agrawala, "An Optimal Algorithm for Mutual Exclusion in Computer Networks" (1981).
"""

from __future__ import annotations

from dataclasses import replace

from kairos_fleet.rollout.state import State
from kairos_fleet.rollout.view import View


def acknowledged(view: View, state: State) -> State:
    """Return this master's state, updated with the highest ticket (position in the lock's queue) seen by any master."""
    seen = (view.states[peer].highest for peer in view.masters if peer in view.states)
    return replace(state, highest=max([state.highest, *seen]))


def requested(state: State) -> State:
    """Request the masters' lock: return this master's state with the next ticket number, unless it has a ticket."""
    return state if state.ticket else replace(state, ticket=state.highest + 1, highest=state.highest + 1)


def released(state: State) -> State:
    """Release the masters' lock: return this master's state without its ticket number and its current batch."""
    return replace(state, ticket=0, turn=None)


def is_held(view: View, state: State) -> bool:
    """Return True if this master holds the lock."""
    for peer in view.masters - {view.me}:
        other = view.states.get(peer)
        if other is None or other.highest < state.ticket:
            return False
        if other.turn or (other.ticket and (other.ticket, peer) < (state.ticket, view.me)):
            return False
    return state.ticket > 0
