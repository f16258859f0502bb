"""After a merge into generated kubeconfigs, the real kubectl sees every other entry unchanged."""

import json
import random

import pytest

from kairos_app.cli.kubeconfig import merge_into
from kairos_testing.kubernetes import fetch_kubernetes
from kairos_testing.lab import Lab

pytestmark = [pytest.mark.system, pytest.mark.thorough]

OURS = """{kind: Config, clusters: [{name: a, cluster: {server: "https://127.0.0.1:1"}}],
users: [{name: a, user: {token: "1e3"}}]}"""
BOOLEANS = ["true", "True", "TRUE", "yes", "on", "y", "N", "Off", "False", "~", "", "!!bool true"]
STRINGS = ["'y'", '"on"', "'1e3'", "'0o17'", "'0123'", "12:30:45", "2001-12-14", "a b", "größe", "!!str 12", "''", "="]
NUMBERS = ["0123", "0o17", "0x1F", "1e3", "1_000", "+1", "1.50", "2001-12-14T21:59:43Z"]


def generated(chance):
    pick, count = chance.choice, chance.randint(1, 4)
    lines = ["# mine", *chance.sample(["apiVersion: v1\nkind: Config", "preferences: {}"], chance.randint(0, 2))]
    lines.append("clusters:")
    for n in range(count):
        lines += [f"- name: c{n}", f"  cluster: &c{n}", f"    server: https://127.0.0.1:{n + 1}"]
        lines += [f"    <<: *c{n - 1}"] if n and pick([True, False]) else []
        lines.append(f"    insecure-skip-tls-verify: {pick(BOOLEANS)}")
        values = ", ".join(f"k{key}: {pick(NUMBERS + BOOLEANS + STRINGS)}" for key in range(6))
        lines.append(f"    extensions: [{{name: x, extension: {{{values} }}}}]")
    lines.append("users:")
    for n in range(count):
        token = pick([*STRINGS, "|\n      two\n      lines", ">-\n      folded\n      text", "one\n      more"])
        lines += [f"- name: u{n}", *pick([[], ["  user:", f"    token: {token}"], ["  user:", f"    token: {token}"]])]
    lines.append("contexts:")
    for n in range(count):
        lines.append(f"- {{name: x{n}, context: {{cluster: c{n}, user: u{n}, namespace: {pick(STRINGS)} }}}}")
    text = pick(["", "---\n"]) + "\n".join(lines) + pick(["", "\n", "\n---\n", "\n...\n"])
    return text.replace("\n", pick(["\n", "\r\n"])).encode(pick(["utf-8", "utf-8-sig", "utf-16"]))


async def test_kubectl_sees_every_other_entry_unchanged_after_a_merge(tmp_path):
    async with Lab(1, containers=True) as lab:
        [machine], path = lab.machines, "/var/lib/kubeconfig"
        fetch_kubernetes().install_kubectl(machine)

        file = tmp_path / "config"

        async def view():
            machine.path(path).write_bytes(file.read_bytes())
            command = ("/usr/local/bin/kubectl", f"--kubeconfig={path}", "config", "view", "--raw", "--output=json")
            return json.loads((await machine.run(*command)).stdout)

        for seed in range(25):
            chance = random.Random(seed)
            file.write_bytes(generated(chance))
            before, name = await view(), chance.choice(["kairos", "y", "on", "1e3", "null"])
            merge_into(file, OURS, name)
            after = await view()
            assert {"name": name, "user": {"token": "1e3"}} in after["users"], seed
            for section in ("clusters", "users", "contexts"):
                after[section] = [entry for entry in after[section] if entry["name"] != name]
            assert after == before | {"current-context": name}, seed
