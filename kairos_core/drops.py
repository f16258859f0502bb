"""The reasons for which input is dropped. Each drop is counted under one of these names; see `kairos status`."""

from enum import StrEnum


class Drop(StrEnum):
    """The reason why a datagram, an entry or a stream of a peer was refused."""

    # datagrams and blocks
    TRUNCATED = "truncated"  # shorter than its format needs
    OVERSIZED = "oversized"  # longer than its limit
    VERSION = "version"  # a format version we do not speak
    UNKNOWN_KEY = "unknown_key"  # sealed under no accepted key: a stranger, or a clock far off
    UNSEAL = "unseal"  # authentication failed: altered or forged
    REPLAYED = "replayed"  # this very datagram came before
    MALFORMED = "malformed"  # authentic, but not of the format
    UNKNOWN_KIND = "unknown_kind"  # authentic, of a kind we do not know
    UNKNOWN_SENDER = "unknown_sender"  # authentic, from a peer we have not met yet
    LOOPED = "looped"  # our own message came back
    REVOKED = "revoked"  # from a machine that the operator has revoked
    BAD_NEWS = "bad_news"  # a membership update with an incarnation that the peer cannot have reached
    BAD_SKETCH = "bad_sketch"  # cells of a sketch that are of no set: a peer that lies
    GREEDY = "greedy"  # asks for more than we answer at a time
    UNHANDLED = "unhandled"  # a discovery failed with it; the first time is in the log
    # entries
    NOT_CANONICAL = "not_canonical"  # an entry with more than one encoding
    BAD_SIGNATURE = "bad_signature"  # not signed by its author
    SHUNNED = "shunned"  # from a peer or address on the blocklist: it has just sent many forged entries
    FORGED_AUTHOR = "forged_author"  # the bucket does not let this author write this key
    EXPIRED = "expired"  # older than its lease
    AHEAD = "ahead"  # signed by a clock too far ahead of ours
    STALE = "stale"  # we hold a newer one: normal in gossip
    TOO_FAST = "too_fast"  # its author writes faster than we take
    LEDGER_FULL = "ledger_full"  # over a limit of the ledger
    BAD_CARGO = "bad_cargo"  # carried for an author who did not write it, or not to be carried at all
    BAD_ORDER = "bad_order"  # an order that the operator's key did not sign for this network
    # streams
    STRANGER = "stranger"  # TLS with a certificate of no accepted network key
    BAD_HELLO = "bad_hello"  # the first message was not a greeting we understand
    SLOW_PEER = "slow_peer"  # did not finish in time
    TOO_MANY_SESSIONS = "too_many_sessions"  # more at once than we answer, or than we dial
