"""A machine's test of its downloads uses the proxy that its agent will have, and no other."""

import os
import shlex
import subprocess

from kairos_deploy.machine import Machine
from kairos_deploy.ssh import remote_functions

from kairos_app.doctor.config_summary import summarize_config
from kairos_testing.agents import Network

URL = "http://joe:it's$ecret@proxy.invalid:3128"


class ProxiedLogin:
    """Runs a step here, in a login that has a proxy. Only the proxy at URL leads to k3s."""

    destination = "node-1"

    def __init__(self, proxy):
        self._environment = os.environ | {"https_proxy": proxy}

    async def step(self, *call):
        functions = remote_functions()
        kairos = f'staged_kairos() {{ [ "${{https_proxy-}}" = {shlex.quote(URL)} ]; }}'
        script = "\n".join((functions, kairos, shlex.join(call)))
        output = subprocess.check_output(["sh", "-s"], input=script, env=self._environment, text=True)
        return [line.removeprefix("kairos:").partition("=")[::2] for line in output.splitlines()]


async def test_the_proxy_of_the_login_does_not_count_and_the_warning_names_the_setting(capsys):
    assert not await Machine(ProxiedLogin(URL), 6).can_download_k3s("v1", "")
    output = capsys.readouterr().out
    assert "p2p.proxy.url" in output
    assert "ecret" not in output


async def test_the_proxy_in_the_clusters_file_counts(capsys):
    summary = summarize_config([("file", Network.new(1).cloud_config(proxy={"url": URL}))])
    assert "ecret" not in repr(summary)
    assert await Machine(ProxiedLogin("http://other"), 6).can_download_k3s("v1", "", summary.proxy_variables)
    assert not capsys.readouterr().out
