"""The commands of docs/how-to/notifications.md work as written after `kairos deploy` by a user without root."""

from __future__ import annotations

import json
import re
import sys
from pathlib import Path

import pytest

from kairos_testing.isolation import ISOLATED
from kairos_testing.kubernetes.kubectl import eventually

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(1500)]

PAGE = Path(__file__).parents[3] / "docs/how-to/notifications.md"
TIMEOUT = 240.0
SUDOERS = f"""\
Defaults env_keep += "{" ".join(ISOLATED)}"
Defaults secure_path = "{sys.prefix}/bin:/usr/sbin:/usr/bin:/sbin:/bin"
admin ALL=(ALL) NOPASSWD: ALL
"""


async def test_the_commands_of_the_monitoring_page_work_after_a_deployment(site):
    section = PAGE.read_text().partition("\n## Monitor with Prometheus\n")[2]
    commands, root_bridge = re.findall(r"```sh\n(.*?)\n```", section, re.DOTALL)
    *preparation, prometheus = commands.splitlines()
    site.env |= ISOLATED
    site.laptop.path("/etc/sudoers").write_text(SUDOERS)
    await site.add("node-1")
    site.publish_fake_k3s()
    await site.start_user_manager()
    await site.sh("kairos deploy node-1 --bridge service")

    await site.sh(f"echo y | ({' && '.join(preparation)})")  # kairos apply asks for confirmation
    assert (await site.sh("sudo kairos metrics config")).stdout == site.file("prometheus.yml").read_text()
    await site.start(prometheus)
    bridge = await site.start(root_bridge)
    address = prometheus.partition("--web.listen-address=")[2]
    query = f"curl --silent --fail --noproxy '*' http://{address}/api/v1/targets | grep '\"health\":\"up\"'"
    targets = json.loads((await eventually(lambda: site.sh(query), TIMEOUT)).stdout)["data"]["activeTargets"]
    assert [each["labels"]["instance"] for each in targets] == ["node-1"]
    status = json.loads((await site.sh("sudo kairos status --json")).stdout)
    assert (status["me"]["name"], status["warnings"]) == ("laptop-root", [])

    [stop] = re.findall(r"To stop it, run: (.*)", bridge.last_lines(200))
    assert stop == "systemctl --user stop kairos-bridge"
    await site.sh(stop)
    assert "node-1" in (await site.sh("kairos status")).stdout, "the user's bridge starts on demand"
    assert "node-1" in (await eventually(lambda: site.sh("kubectl get nodes"), 90)).stdout
