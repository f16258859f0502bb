"""The Kubernetes objects that the plan depends on. A kind is watched only once another one shows that it matters."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from contextlib import AsyncExitStack
from typing import Any

from kairos_apps.certificates import read_secret
from kairos_apps.changes import Target
from kairos_apps.gateways import GATEWAY_KIND, GROUP, ROUTE_KIND, read_gateway, read_route
from kairos_apps.holders import RECORD, read_holders
from kairos_apps.ingresses import KIND, read_ingress
from kairos_apps.plan import KEY_SECRET, ROOT_NAME
from kairos_core import SecretStr
from kairos_sdk.kubernetes.cache import Cache, Query
from kairos_sdk.kubernetes.client import Object
from kairos_sdk.kubernetes.tables import Table


def _only[T](target: Target, keep: Callable[[Object], T | None]) -> Query[T]:
    return Query(target.kind, keep, namespace=target.namespace, fields=f"metadata.name={target.name}")


def _definition(resource: str) -> Query[bool]:
    """Return a query that has an object while the cluster serves version 1 of a resource of the Gateway API."""

    def is_served(item: Object) -> bool | None:
        return any(each["name"] == "v1" and each["served"] for each in item["spec"]["versions"]) or None

    return _only(Target("apiextensions.k8s.io/v1/CustomResourceDefinition", "", f"{resource}.{GROUP}"), is_served)


def _node_addresses(node: Object) -> list[str]:
    return [each["address"] for each in node.get("status", {}).get("addresses", ())]


def _active_name(item: Object) -> str | None:
    return None if "deletionTimestamp" in item["metadata"] else str(item["metadata"]["name"])


def _root(item: Object) -> str:
    return str((item.get("data") or {}).get("ca.crt", ""))[:2000]


def _key(secret: Object) -> SecretStr:
    return SecretStr((secret.get("data") or {}).get("ca.key", ""))


INGRESSES = Query(KIND, read_ingress)
ROUTE_DEFINITION = _definition("httproutes")
ROUTES = Query(ROUTE_KIND, read_route)
GATEWAY_DEFINITION = _definition("gateways")
GATEWAYS = Query(GATEWAY_KIND, read_gateway)
CLASSES = Query("networking.k8s.io/v1/IngressClass", _active_name)
NODES = Query("Node", _node_addresses)
HOLDERS = _only(RECORD, read_holders)
KEY = _only(KEY_SECRET, _key)
NAMESPACES = Query("Namespace", _active_name)
ROOTS = Query("ConfigMap", _root, fields=f"metadata.name={ROOT_NAME}")

SECRETS = Query("Secret", read_secret, fields="type!=helm.sh/release.v1")
"""Controllers also accept a certificate in a Secret of the type Opaque. Helm's records are many, and large."""


class Sources:
    """The tables of the queries that are needed now. `changed` is called when one of them has changed."""

    def __init__(self, cache: Cache, changed: Callable[[], None]) -> None:
        self.tables: dict[Query[Any], Table[Any]] = {}
        self._cache = cache
        self._changed = changed
        self._exits: dict[Query[Any], AsyncExitStack] = {}

    def objects[T](self, query: Query[T]) -> Mapping[str, T]:
        """Return a copy of the objects of a query; none if it is not watched."""
        return dict(self.tables[query].objects) if query in self.tables else {}

    def namespaces_with_problems(self) -> set[str]:
        """Return the namespaces that have an unreadable Ingress, HTTPRoute or Gateway."""
        tables = (self.tables[query] for query in (INGRESSES, ROUTES, GATEWAYS) if query in self.tables)
        return {key.partition("/")[0] for table in tables for key in table.problems}

    @property
    def is_current(self) -> bool:
        """True if all tables are complete. Nothing may be deleted otherwise. The Nodes need not be the latest."""
        return all(table.is_synced if query is NODES else not table.error for query, table in self.tables.items())

    @property
    def is_failing(self) -> bool:
        """True if the tables are outdated, and not only waiting for the first list of a kind that is newly needed."""
        return any(table.error and (table.is_synced or table.failing_since) for table in self.tables.values())

    async def adjust(self, *, has_https: bool, members: Collection[str | None]) -> None:
        """Start and stop watches. `members` has the addresses in the VPN."""
        wanted: list[Query[Any]] = [INGRESSES, ROUTE_DEFINITION, HOLDERS]
        if self._has(ROUTE_DEFINITION):
            wanted.append(ROUTES)
            if self._has(ROUTES):
                wanted += [GATEWAY_DEFINITION, GATEWAYS] if self._has(GATEWAY_DEFINITION) else [GATEWAY_DEFINITION]
        if self._has(INGRESSES) or self._has(ROUTES):
            wanted += [CLASSES, SECRETS]
        if has_https:
            wanted += [KEY, NAMESPACES, ROOTS, SECRETS]
        if NODES in self.tables or self._addresses() - set(members):
            wanted.append(NODES)
        await self._follow(wanted)

    async def aclose(self) -> None:
        """Stop all watches."""
        await self._follow(())

    def _has(self, query: Query[Any]) -> bool:
        return query in self.tables and bool(self.tables[query].objects)

    def _addresses(self) -> set[str]:
        of_ingresses = {address for each in self.objects(INGRESSES).values() for address in each.addresses}
        return of_ingresses | {address for each in self.objects(GATEWAYS).values() for address in each.addresses}

    async def _follow(self, wanted: Collection[Query[Any]]) -> None:
        for query in wanted:
            if query not in self.tables:
                self._exits[query] = AsyncExitStack()
                table = self._cache.follow(query, lambda _: self._changed())
                self.tables[query] = await self._exits[query].enter_async_context(table)
                self._changed()  # another reader may have filled it already
        for query in self.tables.keys() - wanted:
            del self.tables[query]
            await self._exits.pop(query).aclose()
