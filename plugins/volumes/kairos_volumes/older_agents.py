"""Reads from the sentences of older agents what they cannot send as fields. No I/O.

This is the only module of the plugin that may depend on the wording of our messages.
"""


def is_unknown_request(error: Exception) -> bool:
    """Return True if a machine has refused a request because its version of Kairos is too old to know it."""
    return "does not know the request" in str(error)
