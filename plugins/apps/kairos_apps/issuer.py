"""Holds the key of the cluster's CA on a master, and fills Secrets with certificates."""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from datetime import datetime, timedelta

from kairos_apps import authority
from kairos_apps.authority import Authority
from kairos_apps.certificates import Signer, fingerprint, read_secret
from kairos_apps.changes import Target
from kairos_apps.states import ENABLE, NO_AUTHORITY, Problem
from kairos_core import SecretStr
from kairos_core.model import Command, Remedy
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_sdk.kubernetes.ownership import Reverts

URGENT_RENEWAL = timedelta(days=90)
"""How long before the end of the cluster's CA the note about it becomes an error, as for the CAs of Kubernetes."""


class Issuer:
    """The cluster's CA at one moment. `encoded_key` is from its Secret, and `certificate` from the operator key.

    `problems` are for the doctor. Those that do not keep it from signing are warnings.
    """

    def __init__(self, encoded_key: SecretStr, certificate: str, now: datetime) -> None:
        self.public_key = ""
        self._now = now
        self.problems: list[Problem] = []
        self._authority: Authority | None = None
        try:
            key = authority.parse_key(b64decode(encoded_key.get_secret_value()).decode())
        except ValueError, TypeError:
            remedy = Command(f"kubectl delete secret -n kube-system kairos-ca && {ENABLE}")
            message = "no certificates are issued: the key of the cluster's CA is damaged"
            self.problems.append(Problem(message, remedy, code=NO_AUTHORITY))
            return
        self.public_key = authority.public_key_of(key)
        if problem := _problem_of(certificate, self.public_key, now):
            self.problems.append(problem)
        else:
            self._authority = Authority(certificate, key)
        if _is_signed(certificate, self.public_key) and (problem := _problem_of_end(certificate, now)):
            self.problems.append(problem)

    @property
    def signer(self) -> Signer:
        """The state of this CA, for the plan."""
        if self._authority is None:
            return Signer(problem=self.problems[0])
        return Signer(fingerprint=fingerprint(self._authority.certificate))

    async def fill(
        self, api: KubernetesClient, secret: Target, hosts: Sequence[str], reverts: Reverts | None = None
    ) -> None:
        """Write a certificate into a Secret, unless it has a current one or is the user's. Raises EngineError."""
        if present := await api.get(*secret):
            certificate = read_secret(present)
            if not certificate.is_own or certificate.is_current(hosts, self.signer.fingerprint, self._now):
                return
        if self._authority is not None:
            chain, key = self._authority.issue(hosts, self._now)
            metadata = {"namespace": secret.namespace, "name": secret.name}
            data = _encode({"tls.crt": chain, "tls.key": key})
            counting: AbstractContextManager[None] = nullcontext()
            if present and reverts:  # a tool may keep restoring a copy of an earlier certificate
                replaced = (present.get("data") or {}).get("tls.crt")
                counting = reverts.counting(present["metadata"]["uid"], replaced)
            with counting:
                await api.apply({"kind": "Secret", "type": "kubernetes.io/tls", "metadata": metadata, "data": data})


async def create_key(api: KubernetesClient, secret: Target) -> None:
    """Create the key of the CA. Its Secret has no owner's label, so it is never deleted. Raises EngineError."""
    if await api.get(*secret) is None:
        metadata = {"namespace": secret.namespace, "name": secret.name}
        data = _encode({"ca.key": authority.format_key(authority.new_key())})
        await api.create({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data})


def _is_signed(certificate: str, public_key: str) -> bool:
    return bool(certificate) and authority.public_key_of(authority.parse(certificate)) == public_key


def _problem_of_end(certificate: str, now: datetime) -> Problem | None:
    """The problem outlasts the certificate. Otherwise, it would seem to be solved on the day when HTTPS fails."""
    end = authority.parse(certificate).not_valid_after_utc
    if end - now > authority.INTERMEDIATE_RENEWAL:
        return None
    verb = "expires" if end > now else "expired"
    message = f"the cluster's CA for HTTPS {verb} on {end:%F}"
    return Problem(message, ENABLE, code="https-ca-expiring", is_wrong=end - now < URGENT_RENEWAL)


def _problem_of(certificate: str, public_key: str, now: datetime) -> Problem | None:
    if not _is_signed(certificate, public_key):
        return Problem(
            "no certificates are issued: the operator key has not signed the cluster's CA", ENABLE, NO_AUTHORITY
        )
    if not authority.is_valid(certificate, now):
        message = f"no certificates are issued: the cluster's CA is not valid on {now:%F}"
        return Problem(message, Remedy("correct the master's clock, or run: ", ENABLE), code=NO_AUTHORITY)
    return None


def _encode(texts: Mapping[str, str]) -> dict[str, str]:
    return {name: b64encode(text.encode()).decode() for name, text in texts.items()}
