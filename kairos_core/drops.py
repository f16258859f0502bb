"""The reasons why a node drops input from the network. `kairos status --verbose` shows their counters."""

from enum import StrEnum


class Drop(StrEnum):
    """The reason why this node dropped a peer's datagram, ledger entry or stream."""

    # datagrams and blocks
    TRUNCATED = "truncated"  # shorter than its format needs
    OVERSIZED = "oversized"  # longer than its limit
    VERSION = "version"  # an unsupported format version
    UNKNOWN_KEY = "unknown_key"  # not encrypted with an accepted key: a non-member, or a very wrong clock
    UNSEAL = "unseal"  # authentication failed: altered or forged
    REPLAYED = "replayed"  # the same datagram was already received
    MALFORMED = "malformed"  # authentic, but in the wrong format
    UNKNOWN_KIND = "unknown_kind"  # authentic, but of an unknown message type
    UNKNOWN_SENDER = "unknown_sender"  # authentic, but from a peer that is not known yet
    LOOPED = "looped"  # our own message came back
    REVOKED = "revoked"  # from a revoked machine
    BAD_NEWS = "bad_news"  # a membership update with an incarnation that the peer cannot have reached
    BAD_SKETCH = "bad_sketch"  # sketch cells that no set could produce
    GREEDY = "greedy"  # the peer's requests exceed a size or rate limit
    UNHANDLED = "unhandled"  # a discovery plugin failed to handle it; the first failure is logged
    # entries
    NOT_CANONICAL = "not_canonical"  # an entry with more than one encoding
    BAD_SIGNATURE = "bad_signature"  # not signed by its author
    SHUNNED = "shunned"  # from a peer or address that is blocklisted for sending many forged entries
    FORGED_AUTHOR = "forged_author"  # the bucket does not let this author write this key
    EXPIRED = "expired"  # older than its lease
    AHEAD = "ahead"  # signed by a clock too far ahead of ours
    STALE = "stale"  # a newer entry exists: normal in gossip
    TOO_FAST = "too_fast"  # its author exceeds the write rate limit
    LEDGER_FULL = "ledger_full"  # over a limit of the ledger
    BAD_CARGO = "bad_cargo"  # a republished entry that is forged or not persistent
    BAD_ORDER = "bad_order"  # an order that the operator's key did not sign for this network
    # streams
    STRANGER = "stranger"  # a TLS certificate that matches no accepted network key
    BAD_HELLO = "bad_hello"  # the first message was not a valid hello
    SLOW_PEER = "slow_peer"  # did not finish in time
    TOO_MANY_SESSIONS = "too_many_sessions"  # over the limit of concurrent incoming or outgoing sessions
