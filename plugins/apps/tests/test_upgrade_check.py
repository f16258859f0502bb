"""The applications that an upgrade would close to the internet."""

from ipaddress import ip_network

from kairos_apps import upgrade_check


def connection(client, port, server, state="[ASSURED]"):
    request = f"src={client} dst=192.168.1.7 sport=40000 dport={port}"
    return f"ipv4 2 tcp 6 117 TIME_WAIT {request} src={server} dst=10.42.0.1 sport=8080 dport=40000 {state} use=2\n"


def test_behind_a_router_only_a_pod_that_has_answered_the_internet_counts():
    connections = (
        connection("8.8.8.8", 25565, "10.42.0.5"),
        connection("192.168.1.9", 80, "10.42.0.5"),
        connection("8.8.8.8", 22, "192.168.1.7"),
        connection("8.8.8.8", 31000, "10.42.0.5"),
        connection("8.8.8.8", 5432, "10.42.0.5", state=""),
    )
    assert list(upgrade_check.forwarded_ports("".join(connections), [ip_network("10.42.0.0/16")])) == ["port 25565"]


def test_applications_that_no_agent_reports_are_found_in_their_objects():
    metadata = {"namespace": "default", "name": "web"}
    specs = ({"rules": [{"http": {}}]}, {"defaultBackend": {}}, {"rules": [{"host": "shop.kairos"}]})
    ingresses = [{"metadata": metadata, "spec": spec} for spec in specs]
    assert list(upgrade_check._ingresses_for_any_host(ingresses)) == ["the Ingress default/web"] * 2
    route = {"spec": {"routes": [{"match": "(Host(`a.example.org`) || Host(`a.kairos`)) && Path(`/a.html`)"}]}}
    assert list(upgrade_check._hosts_of_traefik([route])) == ["a.example.org"]
    containers = [{"ports": [{"hostPort": 25565}, {"hostPort": 443}, {"containerPort": 1}]}]
    pods = [{"spec": {"containers": containers, "hostNetwork": each}} for each in (True, False)]
    assert list(upgrade_check._host_ports(pods)) == ["the host port 25565"]
