"""What the client uses in the cluster: a replicated web server, a PostgreSQL, and a pod on each node."""

from kairos_sdk.kubernetes import probes
from kairos_testing.kubernetes.images import BUSYBOX, REPOSITORY
from kairos_testing.kubernetes.ingress import ingress_object
from kairos_testing.volumes import claim_object

POSTGRESQL = f"{REPOSITORY}/postgresql:1"
HOST = "storefront.kairos"
DATABASE_POD = "default/sales-0"

LOGS = "/var/lib/client"
"""The directory of each node in which its pod records the attempts, as `attempts.parse` reads them."""

_ON_MASTERS_TOO = [{"key": "node-role.kubernetes.io/control-plane", "operator": "Exists"}]
_CPU = {"requests": {"cpu": "50m"}}  # without a request, a pod gets almost no time on a busy master

_REQUESTS = """
now() {{ read -r seconds _ </proc/uptime; echo "$seconds"; }}
repeat() {{
    while :; do
        began=$(now)
        if detail=$($1 2>&1); then result=answered; else result=failed; fi
        echo $began $(now) $result $detail >>/logs/$1
        sleep $2
    done
}}
lookups() {{ {lookup}; }}
writes() {{
    export PGCONNECT_TIMEOUT=5
    timeout 10 psql -qAt -h {database} -U postgres -c "INSERT INTO sales VALUES ('$HOSTNAME-$began') RETURNING id"
}}
trap exit TERM
repeat lookups 0.3 &
repeat writes 1 &
wait
"""


def web_server():
    """Return what Kubernetes' manual recommends: two pods on two nodes, a budget, and a pause before SIGTERM."""
    name = "storefront"
    selector = {"matchLabels": {"app": name}}
    container = {
        **probes.server_container(BUSYBOX, 80),
        "readinessProbe": {"tcpSocket": {"port": 80}, "periodSeconds": 2},
        "lifecycle": {"preStop": {"sleep": {"seconds": 8}}},
    }
    spread = {"maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "ScheduleAnyway"}
    pod = {"topologySpreadConstraints": [{**spread, "labelSelector": selector}]}
    return [
        _workload("Deployment", name, container, pod, replicas=2),
        _object("policy/v1", "PodDisruptionBudget", name, {"selector": selector, "minAvailable": 1}),
        _service(name, 80),
        ingress_object(name, HOST),
    ]


def database(node):
    """Return one PostgreSQL with a local volume, which cannot move to another node."""
    name = "sales"
    container = {
        "name": name,
        "image": POSTGRESQL,
        "readinessProbe": {
            "exec": {"command": ["pg_isready", "-h127.0.0.1"]},
            "periodSeconds": 3,
            "timeoutSeconds": 30,
        },
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    }
    pod = {
        "nodeSelector": {"kubernetes.io/hostname": node},
        "securityContext": {"runAsUser": 999, "runAsGroup": 999},
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": name}}],
    }
    return [claim_object(name), _workload("StatefulSet", name, container, pod, serviceName=name), _service(name, 5432)]


def requesting_pods(database_address):
    """Return a DaemonSet, which no drain evicts. Its pods look up the database's name, and write rows."""
    script = _REQUESTS.format(lookup=probes.dns_probe("sales", database_address), database=database_address)
    container = {
        "name": "client",
        "image": POSTGRESQL,
        "command": ["sh", "-c", script],
        "volumeMounts": [{"name": "logs", "mountPath": "/logs"}],
    }
    pod = {"volumes": [{"name": "logs", "hostPath": {"path": LOGS, "type": "DirectoryOrCreate"}}]}
    return _workload("DaemonSet", "client", container, pod)


def _workload(kind, name, container, pod, **spec):
    labels = {"app": name}
    container = {**container, "imagePullPolicy": "Never", "resources": _CPU}
    template = {
        "metadata": {"labels": labels},
        "spec": {**pod, "containers": [container], "tolerations": _ON_MASTERS_TOO},
    }
    return _object("apps/v1", kind, name, {**spec, "selector": {"matchLabels": labels}, "template": template})


def _service(name, port):
    return _object("v1", "Service", name, {"selector": {"app": name}, "ports": [{"port": port}]})


def _object(version, kind, name, spec):
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": "default"}, "spec": spec}
