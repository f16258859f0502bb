"""The applications that an upgrade would close to the internet."""

from kairos_apps import upgrade_check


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
