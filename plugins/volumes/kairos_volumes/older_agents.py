"""Reads from the sentences of older agents what they cannot send as fields. No I/O.

This is the only module of the plugin that may depend on the wording of our messages.
"""


def is_unknown_request(error: Exception) -> bool:
    """Return True if a machine has refused a request because its version of Kairos is too old to know it."""
    return "does not know the request" in str(error)


def is_interrupted_fetch(error: Exception) -> bool:
    """Return True if a holder of 0.5.0 or earlier could not reach one of the sources of a file."""
    start, _, reasons = str(error).partition(": ")
    final = ("does not have the file", "does not match the hash", "no member has it", "cannot read the file")
    is_final = all(any(text in reason for text in final) for reason in reasons.split("; "))
    return start.startswith("cannot fetch the file") and not is_final
