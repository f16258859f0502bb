"""Decides which certificate each host gets, and which Secrets and Ingresses Kairos must write for that. No I/O.

An ingress controller loads only the Secrets that an Ingress names. Kairos must not edit the user's Ingress, which
belongs to Helm or to another tool. So it keeps an Ingress of its own beside it, with the same hosts, no paths, and a
tls section. That one also keeps the certificate loaded while the user adds or removes a tls section. A Secret that the
user's Ingress names is left to the user, who may create it at any time.
"""

from __future__ import annotations

import hashlib
from base64 import b64decode
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

from kairos_apps.changes import Action, Change, Target
from kairos_apps.hostnames import is_covered
from kairos_apps.ingresses import (
    CLASS_ANNOTATION,
    FORMER_MANAGER,
    KIND,
    MAX_OBJECT_HOSTS,
    OWNER,
    Hosts,
    Ingress,
    own_name,
)
from kairos_apps.states import Problem, not_issued
from kairos_core.kubernetes.objects import MANAGED_BY
from kairos_core.model import Command, Remedy
from kairos_sdk.kubernetes.client import Object

RENEWAL = timedelta(days=30)
"""How long before its end a certificate is replaced."""

_END = "-----END CERTIFICATE-----\n"
_NEVER = datetime.min.replace(tzinfo=UTC)


@dataclass(frozen=True, slots=True, kw_only=True)
class Certificate:
    """A Secret, in brief. `names` is empty unless that is a certificate with its key. `signer` identifies its CA.

    It `is_own` if Kairos has created the Secret, and nobody has put a certificate of another CA into it since. It
    `is_copy` if it has the label of Kairos, but Kairos has never written to it.
    """

    is_own: bool = False
    is_copy: bool = False
    names: frozenset[str] = frozenset()
    common_name: str = ""
    start: datetime = _NEVER
    end: datetime = _NEVER
    signer: str = ""

    def is_current(self, hosts: Iterable[str], signer: str, now: datetime) -> bool:
        """Return True if a CA has issued it for exactly these hosts, and it is not due for renewal."""
        return self.signer == signer and self.names == set(hosts) and self.start <= now < self.end - RENEWAL


_MISSING = Certificate(is_own=True)  # Kairos may fill a Secret that does not exist


def fingerprint(certificate: str) -> str:
    """Identify the certificate of a CA, in PEM format."""
    return hashlib.sha256(certificate.encode()).hexdigest()


def read_secret(item: Object) -> Certificate:
    """Summarize a Secret. No private key is kept."""
    has_label = (item["metadata"].get("labels") or {}).get(MANAGED_BY) == OWNER
    managers = {each.get("manager") for each in item["metadata"].get("managedFields") or ()}
    is_copy = has_label and bool(managers) and managers.isdisjoint((OWNER, FORMER_MANAGER))
    if not (chain := _text_of(item, "tls.crt")):
        return Certificate(is_own=has_label, is_copy=is_copy)
    from kairos_apps import authority  # noqa: PLC0415 - the X.509 library is large

    try:
        leaf = authority.parse(chain)
        has_key = authority.is_key_of(leaf, _text_of(item, "tls.key"))
        return Certificate(
            is_own=has_label and authority.is_from_a_cluster(leaf),
            is_copy=is_copy,
            names=authority.names_of(leaf) if has_key else frozenset(),
            common_name=authority.common_name_of(leaf) if has_key else "",
            start=leaf.not_valid_before_utc,
            end=leaf.not_valid_after_utc,
            signer=fingerprint(chain.partition(_END)[2]) if has_label else "",
        )
    except ValueError:
        return Certificate(is_own=has_label, is_copy=is_copy)


def _text_of(secret: Object, key: str) -> str:
    return b64decode((secret.get("data") or {}).get(key) or "").decode(errors="replace")


def secrets_of_users(
    ingresses: Iterable[Ingress], secrets: Mapping[str, Certificate], before: Collection[str]
) -> frozenset[str]:
    """Return the users' Secrets that Ingresses and Gateways name. One of `before` stays while it is missing.

    Users renew a certificate with `kubectl delete secret` and `kubectl create secret`, so the name must stay free.
    """
    named = (key for each in ingresses if not each.is_own for key in each.secrets)
    return frozenset(key for key in named if (not secrets[key].is_own if key in secrets else key in before))


@dataclass(frozen=True, slots=True, kw_only=True)
class Signer:
    """The state of the cluster's CA. It has a `fingerprint` if it can sign now. Otherwise `problem` says why not."""

    fingerprint: str = ""
    problem: Problem | None = None


@dataclass(kw_only=True)
class Certificates:
    """The certificates of a cluster at one moment. `ingresses` has those of the users and those of Kairos.

    `of_users` is the result of `secrets_of_users`.
    """

    hosts: Hosts
    ingresses: Sequence[Ingress]
    secrets: Mapping[str, Certificate]
    of_users: Collection[str]
    signer: Signer
    failures: Mapping[Target, str]
    now: datetime
    _own: dict[str, Ingress] = field(init=False)
    _reserved: set[str] = field(init=False)
    _served: dict[str, str] = field(init=False)
    _with_users_certificate: set[str] = field(init=False)
    _rivals: dict[str, tuple[str, Ingress]] = field(init=False)

    def __post_init__(self) -> None:
        self._own = {f"{each.namespace}/{each.name}": each for each in self.ingresses if each.is_own}
        self._reserved = {key for each in self.ingresses for key, may_fill in each.secrets.items() if not may_fill}
        self._reserved.update(self.of_users)
        self._served = {}  # the Secret that a controller has for each host; one of the user's comes first
        self._with_users_certificate = set()
        for ingress in (*self.hosts.ingresses, *self._own.values()):
            for host in self.hosts.of(ingress):
                secret = ingress.tls.get(host, "")
                if not self._covers(secret, host) or self._has_users_certificate(host):
                    continue
                self._served[host] = secret
                # A user's Secret that only Kairos' Ingress still names is about to be replaced.
                is_chosen = not ingress.is_own or secret == f"{ingress.namespace}/{ingress.name}"
                if is_chosen and not self.secrets[secret].is_own:
                    self._with_users_certificate.add(host)
        self._rivals = self._find_rivals()

    def has_certificate(self, host: str) -> bool:
        """Return True if an Ingress or a Gateway names a Secret with a certificate for an accepted host."""
        return host in self._served

    def problem_of(self, host: str) -> Problem | None:
        """Return why an accepted host has no valid certificate. Without a remedy, nothing needs to be done."""
        if host in self._served:
            return self._problem_of_expiry(host, self._served[host]) or self._problem_of_rival(host)
        ingress = self.hosts.owners[host]
        if ingress.no_https:
            return Problem(f"{host} has no certificate: the {ingress} {ingress.no_https}")
        if self.signer.problem:
            return self.signer.problem
        if not (secret := self._secret_for(host, ingress)):
            return self._problem_of_users_secret(host, ingress)
        failure = self._failure(host, Target.of("Secret", secret), Target.of(KIND, _own_key(ingress)))
        if failure is None and len(self.secrets.get(secret, _MISSING).names) >= MAX_OBJECT_HOSTS:
            message = f"{host} has no certificate: the Secret {secret} is full, with {MAX_OBJECT_HOSTS} hosts"
            return Problem(message, "use a wildcard host, or another Secret")
        return failure or not_issued(host)

    def changes(self) -> Iterator[Change]:
        """Yield what Kairos must write. While the CA cannot sign, all certificates stay as they are."""
        if not self.signer.fingerprint:
            return
        wanted = self._wanted_secrets()
        for key, hosts in wanted.items():
            if not self.secrets.get(key, _MISSING).is_current(hosts, self.signer.fingerprint, self.now):
                yield Change(Action.ISSUE, Target.of("Secret", key), {"hosts": sorted(hosts)})
        yield from self._changes_of_ingresses()
        # A controller could keep serving a certificate that is no longer renewed, so it goes even if a user names it.
        in_use = {key for each in self._own.values() for key in each.secrets}
        for key, certificate in self.secrets.items():
            if certificate.is_own and not certificate.is_copy and key not in wanted and key not in in_use:
                yield Change(Action.DELETE, Target.of("Secret", key))

    def _find_rivals(self) -> dict[str, tuple[str, Ingress]]:
        """Return for each host a user's Secret with another certificate for it, and an object that names that Secret.

        Traefik loads the Secrets of all namespaces into one store, and chooses by the names in the certificates. Unlike
        a browser, it also goes by the common name.
        """
        named = {key: each for each in self.ingresses if not each.is_own for key in each.secrets}
        rivals = {}
        for key, ingress in sorted(named.items()):
            certificate = self.secrets.get(key, _MISSING)
            if certificate.is_own and not certificate.is_copy:
                continue
            for host in (*certificate.names, certificate.common_name):
                served = self.secrets.get(self._served.get(host, ""))
                if served and (served.start, served.end) != (certificate.start, certificate.end):
                    rivals[host] = key, ingress
        return rivals

    def _covers(self, secret: str, host: str) -> bool:
        return is_covered(host, self.secrets.get(secret, _MISSING).names)

    def _has_users_certificate(self, host: str) -> bool:
        return host in self._with_users_certificate

    def _secret_for(self, host: str, ingress: Ingress) -> str:
        """Return the Secret that Kairos fills for a host of an object, or ""."""
        if ingress.no_https or self._has_users_certificate(host):
            return ""
        if ingress.kind == "Ingress":
            return _own_key(ingress) if self.secrets.get(_own_key(ingress), _MISSING).is_own else ""
        # A Gateway's listener does not work without the Secret that it names.
        named = ingress.tls.get(host, "")
        if named in ingress.secrets and named not in self._reserved and self.secrets.get(named, _MISSING).is_own:
            return named
        return ""

    def _wanted_secrets(self) -> dict[str, list[str]]:
        """Return the hosts of each Secret. Several namespaces may share that of a Gateway, so its hosts stay."""
        wanted: dict[str, dict[str, None]] = {}
        for ingress in self.hosts.ingresses:
            for host in self.hosts.of(ingress):
                if secret := self._secret_for(host, ingress):
                    wanted.setdefault(secret, {})[host] = None
        return {
            secret: sorted(hosts, key=lambda host: not self._covers(secret, host))[:MAX_OBJECT_HOSTS]
            for secret, hosts in wanted.items()
        }

    def _changes_of_ingresses(self) -> Iterator[Change]:
        kept = set()
        for ingress in self.hosts.ingresses:
            key = _own_key(ingress)
            if ingress.kind != "Ingress" or key in kept:
                continue
            present = self._own.get(key)
            if tls := self._tls_for(ingress, present):
                kept.add(key)
            if tls and not _is_up_to_date(present, ingress, tls):
                yield Change(Action.APPLY, Target.of(KIND, key), _own_ingress(ingress, tls))
            elif ingress.has_added_tls and (present.addresses if present else not tls):
                # An address shows that the controller has loaded the Ingress that replaces the section.
                yield Change(Action.REMOVE_TLS, Target(KIND, ingress.namespace, ingress.name))
        for key in self._own.keys() - kept:
            yield Change(Action.DELETE, Target.of(KIND, key))

    def _tls_for(self, ingress: Ingress, present: Ingress | None) -> dict[str, str]:
        """Return the Secret of each host in Kairos' own Ingress. A host keeps its Secret until the next is filled."""
        tls = {}
        for host in () if ingress.no_https else self.hosts.of(ingress):
            before = present.tls.get(host, "") if present else ""
            if wanted := self._secret_for(host, ingress):
                choices = (wanted, before)
            elif self._has_users_certificate(host) and self._served[host].startswith(f"{ingress.namespace}/"):
                choices = (self._served[host], "")  # it stays loaded when the user removes the tls section
            else:
                continue
            if secret := next((each for each in choices if self._covers(each, host)), ""):
                tls[host] = secret
        return tls

    def _failure(self, host: str, *targets: Target) -> Problem | None:
        for target in targets:
            if reason := self.failures.get(target):
                remedy = Command(f"kubectl describe namespace {target.namespace}")
                return Problem(f"no certificate was issued for {host}: {reason}", remedy)
        return None

    def _problem_of_expiry(self, host: str, secret: str) -> Problem | None:
        certificate = self.secrets[secret]
        if self.now < certificate.end:
            return None
        message = f"the certificate of {host}, in the Secret {secret}, expired on {certificate.end:%F}"
        if not certificate.is_own:
            return Problem(message, "renew it, or delete the Secret to get a certificate from Kairos", is_wrong=True)
        problem = self.signer.problem or self._failure(host, Target.of("Secret", secret)) or Problem(message)
        return problem._replace(is_wrong=True)

    def _problem_of_rival(self, host: str) -> Problem | None:
        if host not in self._rivals:
            return None
        secret, ingress = self._rivals[host]
        message = f"{host} may be served with the certificate in the Secret {secret}, which the {ingress} uses"
        command = ingress.command("edit") if ingress.kind == "Ingress" else Command("kubectl get gateways -A")
        return Problem(message, Remedy("name another Secret there: ", command))

    def _problem_of_users_secret(self, host: str, ingress: Ingress) -> Problem:
        secret = _own_key(ingress) if ingress.kind == "Ingress" else ingress.tls.get(host, "")
        if not secret:
            remedy = "add a listener for HTTPS to its Gateway. Kairos creates the Secret that it names"
            return Problem(f"{host} has no certificate: the {ingress} is attached to no listener for HTTPS", remedy)
        state = "has none for it, or the wrong key" if secret in self.secrets else "does not exist"
        message = f"{host} has no certificate: the Secret {secret} {state}. It is not managed by Kairos"
        return Problem(message, f"put a certificate for {host} and its key into that Secret")


def _own_key(ingress: Ingress) -> str:
    return f"{ingress.namespace}/{own_name(ingress.name)}"


def _is_up_to_date(own: Ingress | None, ingress: Ingress, tls: Mapping[str, str]) -> bool:
    if own is None or own.tls != tls or any(own.backends.values()):
        return False
    has_class = ingress.class_name in ("", own.class_name)  # the API server gives a new Ingress the default class
    return has_class and own.class_annotation == ingress.class_annotation and own.owner == ingress.uid


def _own_ingress(ingress: Ingress, tls: Mapping[str, str]) -> Object:
    """Return Kairos' Ingress for one of a user. Kubernetes deletes it with its owner, even while no agent runs."""
    hosts_of: dict[str, list[str]] = {}
    for host, secret in tls.items():
        hosts_of.setdefault(secret.partition("/")[2], []).append(host)
    owner = {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "name": ingress.name, "uid": ingress.uid}
    spec: dict[str, object] = {
        "defaultBackend": None,
        "rules": [{"host": host, "http": None} for host in tls],
        "tls": [{"hosts": hosts, "secretName": secret} for secret, hosts in hosts_of.items()],
    }
    if ingress.class_name or ingress.class_annotation:
        spec["ingressClassName"] = ingress.class_name or None
    metadata = {"ownerReferences": [owner], "annotations": {CLASS_ANNOTATION: ingress.class_annotation or None}}
    return {"metadata": metadata, "spec": spec}
