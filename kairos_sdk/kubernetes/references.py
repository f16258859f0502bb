"""Resolves the names by which objects refer to images and Services. No I/O.

Source: kubernetes.io, concepts/containers/images and concepts/services-networking/ingress.
"""

from __future__ import annotations

from kairos_sdk.kubernetes.client import Object

_EXACT = 0
_WILDCARD = 1
_ANY_HOST = 2
_DEFAULT_BACKEND = 3


def full_image_name(image: str, default_tag: str = "latest") -> str:
    """Add the registry and the tag that a container runtime assumes: "redis" is "docker.io/library/redis:latest"."""
    first, slash, _ = image.partition("/")
    if not slash or not (first == "localhost" or "." in first or ":" in first):
        image = f"docker.io/{image}"
    if image.startswith("docker.io/") and image.count("/") == 1:
        image = image.replace("/", "/library/")
    return f"{image}:{default_tag}" if default_tag and image == repository_of(image) else image


def repository_of(image: str) -> str:
    """Return the name of an image without its tag and digest."""
    path, slash, last = image.partition("@")[0].rpartition("/")
    return path + slash + last.partition(":")[0]


def services_behind(ingress: Object, host: str) -> list[tuple[int, str, str]]:
    """Return the rank, namespace and name of each Service to which an Ingress routes a host. The lowest rank wins."""
    host = host.lower().removesuffix(".")
    ranks = {host: _EXACT, f"*.{host.partition('.')[2]}": _WILDCARD, "": _ANY_HOST}
    spec = ingress.get("spec", {})
    default = spec.get("defaultBackend") or {}
    backends = [] if spec.get("rules") else [(_DEFAULT_BACKEND, default)]
    for rule in spec.get("rules") or ():
        if (rank := ranks.get(rule.get("host", ""))) is not None:
            paths = (rule.get("http") or {}).get("paths") or ()
            backends += [(rank, path["backend"]) for path in paths] or [(rank, default)]
    namespace = ingress["metadata"]["namespace"]
    return sorted({(rank, namespace, each["service"]["name"]) for rank, each in backends if each.get("service")})
