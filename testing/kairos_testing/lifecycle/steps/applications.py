"""The step that gives a colleague access to Kubernetes, and to an application with HTTPS."""

from __future__ import annotations

import asyncio
from base64 import b64decode
from datetime import UTC, datetime

from cryptography import x509
from cryptography.x509.verification import PolicyBuilder, Store, VerificationError

from kairos_testing.kubernetes.ingress import ingress_object
from kairos_testing.lifecycle.kubernetes_api import ApiUnavailable
from kairos_testing.lifecycle.model import Violation
from kairos_testing.lifecycle.steps import objects
from kairos_testing.lifecycle.world import World

_INGRESSES = "/apis/networking.k8s.io/v1/namespaces/default/ingresses"


async def access(world: World) -> None:
    """A colleague gets a kubeconfig, and then a link."""
    await objects.access(world)
    await _publish(world)


async def renew_https(world: World) -> None:
    """The CA for HTTPS expires within a year, or has a former operator key. The operator follows the advice."""

    async def is_advised() -> bool:
        reports = [await world.terminal.read("status", "--verbose"), await world.terminal.read("doctor")]
        return any("kairos https enable" in each for each in reports)

    async def is_settled() -> bool:
        return not await is_advised()

    await world.until("Kairos asks for a new signature of the CA for HTTPS", is_advised)
    await world.terminal.run("https", "enable")
    await world.until("Kairos has stopped asking for that", is_settled)
    world.model.root_certificate = await world.terminal.read("https", "certificate")  # the devices trust a new one


async def _publish(world: World) -> None:
    """A new Ingress gets a certificate from the root that the devices already trust, even after a restore."""
    model = world.model
    name = f"app-{world.number()}"
    host = f"{name}.kairos"
    await world.terminal.run("https", "enable")
    model.root_certificate = model.root_certificate or await world.terminal.read("https", "certificate")
    world.terminal.note(f"  kubectl: create the Ingress {name}")

    async def is_listed() -> bool:
        return f"https://{host}" in (await world.terminal.read("open")).split()

    try:
        await world.api.ask("POST", _INGRESSES, ingress_object(name, host))
        await world.until(f"`kairos open` lists https://{host}", is_listed)
    except ApiUnavailable as error:
        raise Violation(f"a healthy cluster could not create the Ingress {name}: {error}") from None
    await asyncio.sleep(objects.REPLICATION)
    await trusted_certificate(world, name)


async def trusted_certificate(world: World, name: str) -> x509.Certificate:
    """Return the certificate of an Ingress. Raises Violation unless a device accepts it now."""
    host = f"{name}.kairos"
    try:
        secret = await world.api.ask("GET", f"/api/v1/namespaces/default/secrets/{name}-kairos-tls")
        leaf, *chain = x509.load_pem_x509_certificates(b64decode(secret["data"]["tls.crt"]))
        roots = Store(x509.load_pem_x509_certificates(world.model.root_certificate.encode()))
        policy = PolicyBuilder().store(roots).time(datetime.now(UTC))  # its own clock is never virtual
        policy.build_server_verifier(x509.DNSName(host)).verify(leaf, chain)
    except (ApiUnavailable, VerificationError) as error:
        raise Violation(f"{host} has no trusted certificate: {error}") from None
    return leaf


async def published(world: World) -> list[str]:
    """Return the names of the user's Ingresses. Raises ApiUnavailable."""
    ingresses = (await world.api.ask("GET", _INGRESSES))["items"]
    return [each["metadata"]["name"] for each in ingresses if not each["metadata"].get("ownerReferences")]
