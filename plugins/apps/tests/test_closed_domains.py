"""The problem of a public domain that the default closes."""

import asyncio

from kairos_apps import closed_domains
from kairos_apps.closed_domains import ClosedDomains

RECORDS = {"blog.example.org": ["1.2.3.4"], "any.home.example.org": ["10.1.0.1", "192.168.1.7"]}


async def test_a_public_domain_is_a_problem_unless_it_resolves_only_to_private_addresses(monkeypatch):
    async def resolve(name):
        if name not in RECORDS:
            raise OSError("no such name")
        return RECORDS[name]

    monkeypatch.setattr(closed_domains, "resolve", resolve)
    changes = asyncio.Queue()
    domains = ClosedDomains(lambda: changes.put_nowait(None))
    task = asyncio.create_task(domains.run())

    domains.check(["shop.kairos", "*.home.example.org", "blog.example.org", "new.example.org"])
    await changes.get()
    [problem] = domains.problems
    assert problem.is_wrong
    assert "blog.example.org and other hosts" in problem.message
    assert "p2p: {apps: {private: false}}" in problem.remedy

    domains.check(["new.example.org", "*.home.example.org"])
    await changes.get()
    assert "reach new.example.org:" in domains.problems[0].message

    domains.check(["shop.kairos", "*.home.example.org"])
    await changes.get()
    assert domains.problems == []
    task.cancel()
