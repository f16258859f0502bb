"""The state of each host on a master: its namespace, where it leads, and what it lacks."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from kairos_apps.hostnames import SUFFIX
from kairos_core.model import Command

ENABLE = Command("kairos https enable")

NO_AUTHORITY = "https-unavailable"
"""The code of a problem that keeps the cluster's CA from signing any certificate."""

NOT_ISSUED = "certificate-not-issued"
"""The code of the only problem with a certificate that goes away by itself."""


class Problem(NamedTuple):
    """What is wrong, and a command or a step that fixes it. `message` names the host or the object.

    `code` and `subject` are those of its finding. The problem of a host gets them when the master lists it. The
    finding is a note, unless the problem `is_wrong`.
    """

    message: str
    remedy: str = ""
    code: str = ""
    subject: str = ""
    is_wrong: bool = False


def not_issued(host: str) -> Problem:
    """Return the only problem with a certificate that goes away by itself."""
    return Problem(f"the certificate of {host} is not issued yet", code=NOT_ISSUED)


class Backend(NamedTuple):
    """The Service that answers for a path of a host. `port` is a number or a name."""

    path: str
    namespace: str
    service: str
    port: str

    def __str__(self) -> str:
        return f"{self.namespace}/{self.service}:{self.port}"


@dataclass(frozen=True, slots=True, kw_only=True)
class HostState:
    """A host, as the objects of one namespace list it. It may be a wildcard.

    `kind` and `name` are those of the oldest Ingress or HTTPRoute. `backends` are those of all, the shortest path
    first. `addresses` are those of the ingress controller, in the VPN if it has any there.

    A host that is not `is_accepted` belongs to another namespace or to a machine, or is not valid. `problem` says why
    the host is not accepted, not routed, or has no name. `https_problem` says why it has no certificate, or why
    browsers will refuse it.
    """

    host: str
    kind: str
    namespace: str
    name: str
    backends: tuple[Backend, ...] = ()
    addresses: tuple[str, ...] = ()
    is_accepted: bool = True
    has_certificate: bool = False
    problem: Problem | None = None
    https_problem: Problem | None = None
    is_routed: bool = False
    """True if its `problem` is only that it has no name."""
    probe: str = ""
    """The annotation that sets the path of its probe, or is "false"."""

    @property
    def is_custom(self) -> bool:
        """True for a host of the user's own domain, which gets neither a name nor a certificate from Kairos."""
        return not self.host.endswith(SUFFIX)
