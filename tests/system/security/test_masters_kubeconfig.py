"""The real kubectl obeys what a master adds to its kubeconfig, but not after Kairos has built a new one."""

import pytest
import yaml
from click.testing import CliRunner

from kairos_app.cli.kubeconfig import get_kubeconfig
from kairos_testing.k3s.in_process import api_server
from kairos_testing.kubernetes import Kubectl, fetch_kubernetes
from kairos_testing.lab import Lab, LabError
from kairos_testing.served import served_node

pytestmark = [pytest.mark.system, pytest.mark.thorough]

EXEC = {"apiVersion": "client.authentication.k8s.io/v1beta1", "command": "/chosen-program"}
ADDITIONS = [
    ("user", {"exec": EXEC, "client-certificate-data": "", "client-key-data": ""}, "/chosen-program"),
    ("user", {"tokenFile": "/chosen-file"}, "/chosen-file"),
    ("user", {"auth-provider": {"name": "chosen-provider"}}, "chosen-provider"),
    ("cluster", {"proxy-url": "chosen://127.0.0.1:1"}, "chosen"),
]


async def error_of_kubectl(machine, kubeconfig):
    with pytest.raises(LabError) as caught:
        await Kubectl.with_kubeconfig(machine, kubeconfig, ("/usr/local/bin/kubectl",)).run("get", "--raw=/version")
    return str(caught.value)


async def test_kubectl_uses_no_program_file_or_proxy_that_the_master_names(tmp_path):
    async with Lab(1, containers=True) as lab:
        [machine] = lab.machines
        fetch_kubernetes().install_kubectl(machine)
        with api_server(tmp_path) as real, served_node(tmp_path) as agent:
            for number, (part, addition, word) in enumerate(ADDITIONS):
                config = yaml.safe_load(real)
                config["clusters"][0]["cluster"]["server"] = "https://127.0.0.1:1"
                config[f"{part}s"][0][part] |= addition
                agent.control.config = yaml.safe_dump(config)
                assert word in await error_of_kubectl(machine, agent.control.config)
                file = tmp_path / f"config-{number}"
                printed = CliRunner().invoke(get_kubeconfig, ["--api", agent.unix]).stdout
                CliRunner().invoke(get_kubeconfig, ["--api", agent.unix, "--merge", f"--file={file}"])
                if "exec" in addition:  # kubectl runs the program only for a user without a certificate
                    assert (printed, file.exists()) == ("", False)
                    continue
                for text in (printed, file.read_text()):
                    assert "127.0.0.1:1 was refused" in await error_of_kubectl(machine, text)
