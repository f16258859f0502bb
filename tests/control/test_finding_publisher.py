"""A node that cannot check itself does not leave the others with its last good report."""

import asyncio
from types import SimpleNamespace

from kairos_app.control import finding_publisher
from kairos_app.health.shared_findings import TOPIC
from kairos_testing.jobs import FakeJobHost


async def test_a_node_whose_checks_fail_says_so_until_they_work_again(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(finding_publisher, "INTERVAL", 0.001)
    monkeypatch.setattr("kairos_app.health.shared_findings.SETTLING", 0)
    host = FakeJobHost(tmp_path)
    report = SimpleNamespace(measure_disks=list, basic_problems=list, further_problems=None, for_bridges=list)
    task = asyncio.create_task(finding_publisher.publish_findings(report, host))
    try:
        await host.wait_until(lambda: host.published(TOPIC))
        assert host.published(TOPIC)[host.me.peer] == {"problems": ["the agent cannot check its machine; see its log"]}
        report.further_problems = list
        await host.wait_until(lambda: not host.published(TOPIC))
    finally:
        task.cancel()
        await asyncio.wait({task})
