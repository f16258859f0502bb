"""The guards of `kairos deploy` let the scripts through that were right before them. None of them has a terminal.

plugins/deploy/tests has the wrong results that the guards stop.
"""

# ruff: noqa: F401, F811 - fixtures

from kairos_deploy.config_file import ConfigFile
from kairos_deploy.deployed_builds import record_builds
from kairos_deploy.deployed_files import ANY_MACHINE, DeployedFiles

from plugins.deploy.tests.test_observation import RUNNING, node, scene
from plugins.deploy.tests.test_replacements import ALICES, BOBS, FIRST, NETWORK, path, update


def test_a_fresh_runner_deploys_its_changed_file(update, capsys):
    update(ours=ALICES)
    said = capsys.readouterr().out
    assert "warning: this computer has no record" in said
    assert "+ p2p.images.quota_mb: 50000" in said


def test_a_fresh_runner_updates_one_machine_after_the_other(update, path, capsys):
    ConfigFile.parse(path, ALICES).save(replace=True)  # deploy has pinned k3s
    DeployedFiles(path).record({ANY_MACHINE: ALICES, "n0": ALICES})
    update(ours=ALICES)
    assert "+ p2p.images.quota_mb: 50000" in capsys.readouterr().out


def test_two_lasting_runners_take_turns_with_the_file_from_git(update, path, capsys):
    DeployedFiles(path).record({"n1": FIRST})
    update(theirs=BOBS, ours=NETWORK.cloud_config(loglevel="warning", images={"quota_mb": 50000}))
    assert "its file gets your changes" in capsys.readouterr().out


def test_a_computer_takes_back_its_own_kairos_and_plugin(update, capsys):
    record_builds("n1", {"0.10.0-a"})
    update(("build", "0.10.0-a"), ("plugin", "greeter-1.10.dist-info"))
    assert capsys.readouterr().out.count("would go back") == 2


async def test_a_machine_is_added_while_the_one_with_the_dns_pod_is_off(scene, capsys):
    scene.has_cluster = True
    scene.nodes.append(node("node-2", "10.1.0.2", ready="Unknown"))
    await scene.add_dns(RUNNING, on="node-2")
    await scene.wait()
    assert "Warning: the cluster's DNS is down" in capsys.readouterr().out
