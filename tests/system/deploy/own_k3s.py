"""A k3s that its owner has installed without Kairos: the fake, with a unit like that of k3s' installer."""

import json
import shlex

from kairos_testing.k3s import install_fake_k3s
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from kairos_testing.ssh_site import K3S

TOKEN = "the-owners-password"
FILES = "/etc/systemd/system/k3s* /etc/systemd/system/*.wants/k3s* /etc/rancher/k3s/config.yaml*"

UNIT = """\
[Unit]
Description=k3s by hand
After=network-online.target time-sync.target

[Service]
Type={kind}
EnvironmentFile=-/etc/systemd/system/%n.env
KillMode=process
Delegate=yes
TimeoutStartSec=0
Restart=always
RestartSec=1s
ExecStart=/usr/local/bin/k3s \\
    {words} \\

[Install]
WantedBy=multi-user.target
"""


async def sh(machine, script, *, check=True):
    return await machine.run("sh", "-c", f"PATH=/usr/local/bin:$PATH; {script}", check=check, timeout=300)


async def install_k3s(machine, *words, name="", config="", **variables):
    """Write and start a unit, and record each start of k3s."""
    program = install_fake_k3s(machine.path("/usr/local/bin"), version=K3S)
    program.write_text(program.read_text().replace("\n", "\nexport KAIROS_FAKE_STARTS=/var/log/k3s-starts\n", 1))
    name = name or ("k3s" if words[0] == "server" else "k3s-agent")
    unit = machine.path(f"/etc/systemd/system/{name}.service")
    quoted = " \\\n    ".join(map(shlex.quote, words))
    unit.write_text(UNIT.format(kind="notify" if words[0] == "server" else "exec", words=quoted))
    unit.with_suffix(".service.env").write_text("".join(f"{key}='{value}'\n" for key, value in variables.items()))
    if config:
        machine.path("/etc/rancher/k3s").mkdir(parents=True, exist_ok=True)
        machine.path("/etc/rancher/k3s/config.yaml").write_text(config)
    await sh(machine, f"systemctl daemon-reload && systemctl enable {name} && systemctl restart {name}")


async def ready_nodes(server):
    """Return the names of the Nodes that are Ready, by the owner's kubeconfig."""
    listed = await sh(server, "k3s kubectl get nodes -o json", check=False)
    nodes = [] if listed.code else json.loads(listed.stdout)["items"]
    return sorted(each["metadata"]["name"] for each in nodes if each["status"]["conditions"][-1]["status"] == "True")


async def until_ready(server, count):
    async def has_nodes():
        if len(nodes := await ready_nodes(server)) != count:
            raise LabError(f"{nodes} are ready, and not {count} Nodes")

    await eventually(has_nodes, 120)


async def files_of(machine):
    """Return the mode and the hash of each file that says how k3s starts."""
    script = f"find {FILES} ! -type d -printf '%m ' -exec sha256sum {{}} ';' 2>/dev/null | sort -k3"
    return (await sh(machine, script)).stdout


async def files_after_hand_back(machine):
    """Like `files_of`, without the one drop-in that a server keeps."""
    lines = (await files_of(machine)).splitlines(keepends=True)
    return "".join(line for line in lines if "/10-passwords.conf" not in line)


def starts_of(machine):
    return len(machine.path("/var/log/k3s-starts").read_text().splitlines())


async def server_and_agent(site):
    """Install a server, and an agent whose unit and Node have other names than Kairos would choose."""
    server = await site.add("server")
    agent = await site.add("agent")
    await install_k3s(server, "server", "--disable", "traefik", config=f"token: {TOKEN}\nnode-name: home\n")
    join = {"K3S_URL": f"https://{server.ipv4}:6443", "K3S_TOKEN": TOKEN}
    await install_k3s(agent, "agent", "--with-node-id", name="k3s-node", **join)
    await until_ready(server, 2)
    return server, agent


async def three_servers(site):
    """Install three servers with etcd, which have their settings in config.yaml."""
    servers = [await site.add(name) for name in ("one", "two", "three")]
    for number, machine in enumerate(servers):
        start = f"server: https://{servers[0].ipv4}:6443" if number else "cluster-init: true"
        await install_k3s(machine, "server", config=f"token: {TOKEN}\n{start}\ntls-san: [{machine.name}.example]\n")
        await until_ready(servers[0], number + 1)
    return servers
