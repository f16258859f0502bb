"""The objects of an application, with the statuses that Kubernetes' controllers would write."""

from kairos_testing.kubernetes.ingress import ingress_object
from tests.kubernetes.fake_cluster import deployment, pod, template, workload

ADDRESS = {"loadBalancer": {"ingress": [{"ip": "10.1.0.1"}]}}
UNREADY = {"type": "Ready", "status": "False", "reason": "ContainersNotReady"}
PULL_ERROR = {"waiting": {"reason": "ErrImagePull", "message": "not found"}}
CRASH = {"waiting": {"reason": "CrashLoopBackOff", "message": "back-off 10s"}}
UNSCHEDULABLE = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "0/2 nodes"}


def ingress(name, **spec):
    return {**ingress_object(name, f"{name}.kairos", **spec), "status": ADDRESS}


def service(name, **spec):
    spec = {"selector": {"app": name}, "ports": [{"name": "web", "port": 80, "targetPort": 8080}], **spec}
    return {"kind": "Service", "metadata": {"namespace": "default", "name": name}, "spec": spec}


def endpoints(name, *nodes, port="web", **conditions):
    metadata = {"namespace": "default", "name": name, "labels": {"kubernetes.io/service-name": name}}
    listed = [
        {"addresses": ["10.42.0.9"], "nodeName": node, "targetRef": {"name": f"{name}-{n}"}, "conditions": conditions}
        for n, node in enumerate(nodes)
    ]
    ports = [{"name": port}] if port else None
    return {"kind": "EndpointSlice", "metadata": metadata, "endpoints": listed, "ports": ports}


def working(name, *claims, node="node-1", **options):
    return [ingress(name), service(name), deployment(name, *claims, **options), endpoints(name, node)]


def ingress_controller():
    return [{**service("controller"), "status": ADDRESS}, endpoints("controller", "node-1")]


def unready_pod(name, state=None, *, node="node-1", phase="Running", condition=UNREADY, **container):
    containers = [{"name": "main", "state": state or {"running": {}}, **container}]
    status = {"phase": phase, "conditions": [condition], "containerStatuses": containers}
    return pod(f"{name}-abc-x", template(name, nodeName=node), f"ReplicaSet {name}-abc", status)


def broken(name, *arguments, **options):
    return [ingress(name), service(name), deployment(name), unready_pod(name, *arguments, **options)]


def running_deployment(name):
    return {**deployment(name), "status": {"readyReplicas": 1}}


def cron_job(name, status=None, **spec):
    item = workload("CronJob", name, template(name))
    return {**item, "spec": item["spec"] | spec, "status": status or {}}


def job_of(owner, number, result):
    """Return a Job of a stored CronJob. `result` is Complete, Failed, or "" while it retries after a failed pod."""
    name = owner["metadata"]["name"]
    reference = {"apiVersion": "batch/v1", "kind": "CronJob", "name": name, "uid": owner["metadata"]["uid"]}
    metadata = {"namespace": "default", "name": f"{name}-{number}", "ownerReferences": [reference]}
    conditions = [{"type": result, "status": "True", "reason": "BackoffLimitExceeded"}] if result else []
    return {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": metadata,
        "status": {"failed": 1, "conditions": conditions},
    }
