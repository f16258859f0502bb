"""The join tokens that masters share, and the kubeadm secrets that are derived from them. No I/O.

    kubeadm1:master:CA_HASH:SECRET       joins masters; every other secret is derived from SECRET
    kubeadm1:worker:CA_HASH:ID.SECRET    joins workers; the last part is a Kubernetes bootstrap token

Source: kubernetes.io, reference/access-authn-authz/bootstrap-tokens.
"""

from __future__ import annotations

import hashlib
import hmac
import re
from dataclasses import dataclass, field

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from kairos_core import EngineError, NodePlan, SecretStr

_PREFIX = "kubeadm1:"
_MASTER = re.compile(rf"{_PREFIX}master:([0-9a-f]{{64}}):([0-9a-f]{{64}})")
_WORKER = re.compile(rf"{_PREFIX}worker:([0-9a-f]{{64}}):([a-z0-9]{{6}}\.[a-z0-9]{{16}})")

SECRETS = re.compile(r"\b[a-z0-9]{6}\.[a-z0-9]{16}\b|(?<![:0-9a-f])[0-9a-f]{64}\b")
"""Matches bootstrap tokens and certificate keys, to keep them out of logs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinSecrets:
    """The secrets to create or join a cluster. `ca_hash` is empty until the CA exists; only masters have `secret`."""

    bootstrap_token: str = field(repr=False)
    ca_hash: str = ""
    secret: str = field(default="", repr=False)

    @classmethod
    def of_master(cls, secret: str, ca_hash: str = "") -> JoinSecrets:
        return cls(bootstrap_token=_bootstrap_token(secret, "masters"), ca_hash=ca_hash, secret=secret)

    @classmethod
    def parse(cls, text: str) -> JoinSecrets:
        """Parse a join token. Raises EngineError."""
        if match := _MASTER.fullmatch(text):
            return cls.of_master(match[2], match[1])
        if match := _WORKER.fullmatch(text):
            return cls(bootstrap_token=match[2], ca_hash=match[1])
        raise EngineError(
            "the master's join token is not for kubeadm. Set p2p.plugins.engine to the same engine on all machines."
        )

    @classmethod
    def of_plan(cls, plan: NodePlan) -> JoinSecrets:
        """Return the join secrets from the join token or cluster token that this node was given. Raises EngineError."""
        if plan.join is not None:
            return cls.parse(plan.join.token.get_secret_value())
        assert plan.cluster_token is not None
        text = plan.cluster_token.get_secret_value()
        return cls.parse(text) if text.startswith(_PREFIX) else cls.of_master(_derive(text, "cluster"))

    @property
    def certificate_key(self) -> str:
        """The key with which kubeadm encrypts the cluster's certificates for masters that join."""
        return _derive(self.secret, "certificates")

    def worker_bootstrap_token(self, revocations: int) -> str:
        """Return the workers' bootstrap token. It is the same on all masters, and changes when a node is revoked."""
        return _bootstrap_token(self.secret, f"workers {revocations}")

    def master_token(self) -> SecretStr:
        return SecretStr(f"{_PREFIX}master:{self.ca_hash}:{self.secret}")

    def worker_token(self, revocations: int) -> SecretStr:
        return SecretStr(f"{_PREFIX}worker:{self.ca_hash}:{self.worker_bootstrap_token(revocations)}")


def ca_hash_of(certificate: str) -> str:
    """Return the hash by which kubeadm pins a certificate authority (RFC 7469, section 2.4). Raises EngineError."""
    try:
        key = x509.load_pem_x509_certificate(certificate.encode()).public_key()
    except ValueError:
        raise EngineError("the cluster's CA certificate in /etc/kubernetes/pki is missing or damaged.") from None
    return hashlib.sha256(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).hexdigest()


def _bootstrap_token(secret: str, purpose: str) -> str:
    digest = _derive(secret, purpose)
    return f"{digest[:6]}.{digest[6:22]}"


def _derive(secret: str, purpose: str) -> str:
    return hmac.new(secret.encode(), purpose.encode(), "sha256").hexdigest()
