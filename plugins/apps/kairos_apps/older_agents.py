"""Reads from the sentences of Kairos 0.3.0 what later versions send as fields. No I/O.

This is the only module of the plugin that may depend on the wording of our messages.
"""


def lacks_pod(problem: str) -> bool:
    """Return True if a master that sends no reports refuses a forward because the Service cannot answer."""
    return any(each in problem for each in ("no ready pod", "no such Service", "no such TCP port"))


def reason_of_forward(message: str) -> str:
    """Return the reason in an event of a forward, without the advice that is meant for users of `kairos forward`."""
    problem = message.removeprefix("Waiting for ")
    return problem if "p2p." in problem else problem.partition(". ")[0]
