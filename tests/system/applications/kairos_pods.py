"""Runs the pods that need an image of Kairos without one, since building it would take minutes."""

import sys
from pathlib import Path

from kairos_testing.kubernetes.images import BUSYBOX


def use_kairos_of_the_host(workload):
    """Mount this checkout and its Python read-only in the pods of a Deployment or DaemonSet."""
    pod = workload["spec"]["template"]["spec"]
    [container] = pod["containers"]
    isolation = [{"name": name, "value": "off"} for name in ("KAIROS_PUBLIC_DHT", "KAIROS_PORTMAP")]
    container.update(image=BUSYBOX, imagePullPolicy="Never", env=container.get("env", []) + isolation)
    container["command"][0] = str(Path(sys.executable).with_name("kairos"))
    paths = {sys.prefix, sys.base_prefix, str(Path(__file__).parents[3]), "/usr", *map(str, Path("/").glob("lib*"))}
    for number, path in enumerate(sorted(paths)):
        pod["volumes"].append({"name": f"host-{number}", "hostPath": {"path": path}})
        container["volumeMounts"].append({"name": f"host-{number}", "mountPath": path, "readOnly": True})
