"""The command group `kairos upgrade`."""

from kairos_app.cli.examples import examples
from kairos_app.cli.group import CommandGroup
from kairos_fleet.cli.upgrade_agent import agent
from kairos_fleet.cli.upgrade_kubernetes import kubernetes

_EXAMPLES = examples(
    {
        "kairos upgrade kubernetes v1.34.3": "Upgrade Kubernetes: first the masters, then the workers.",
        "kairos upgrade agent kairos-0.9.0-linux-amd64.tar.gz": "Upgrade Kairos from the archive of a release.",
        "kairos upgrade agent": "Give the machines this computer's Kairos and plugins.",
    }
)

group = CommandGroup(
    "upgrade", [agent, kubernetes], help="Upgrade all machines of the cluster, in turns.", epilog=_EXAMPLES
)
group.hints = dict.fromkeys(("k3s", "k0s", "k8s"), "To upgrade Kubernetes, run: kairos upgrade kubernetes VERSION")
