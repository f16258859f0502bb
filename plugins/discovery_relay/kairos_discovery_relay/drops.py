"""The reasons for which the relay server and client drop frames or connections."""

from enum import StrEnum


class RelayDrop(StrEnum):
    """The reason why a relay or its client dropped a frame or a connection."""

    MALFORMED = "relay_malformed"  # bytes that violate the relay protocol
    STRANGER = "relay_stranger"  # a hello that is not signed with the room's key
    CROWDED = "relay_crowded"  # a connection over the per-host or total limit
    LATE = "relay_late"  # a connection whose hello timed out
    NO_ROOM = "relay_no_room"  # a hello for a new room when the room limit is reached
    ROOM_FULL = "relay_room_full"  # a member over the limit of its room
    REPLACED = "relay_replaced"  # the old connection of a member that has reconnected
    SILENT = "relay_silent"  # a member that exceeded the idle timeout
    ABSENT = "relay_absent"  # a frame or a stream for a member that is not in the room
    SLOW = "relay_slow"  # a frame for a member whose send queue is full
    STUCK = "relay_stuck"  # the connection of a member that has stopped reading
    MEMORY = "relay_memory"  # a frame or a connection for which the relay has no memory left
    BUSY = "relay_busy"  # a stream over the limit of its room
    UNANSWERED = "relay_unanswered"  # a stream that was not accepted in time, or an ANSWER without a CALL
