"""The agent protects the memory of its own service, and changes nothing that somebody else has set."""

import pytest

from kairos_app.install import agent_protection
from kairos_app.install.agent_protection import protect_agent

SERVICE = "system.slice/kairos.service"


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Start an agent in a cgroup, given each cgroup's memory.min. Return the calls of systemctl."""
    monkeypatch.setattr(agent_protection, "protect_from_oom", lambda: None)  # this process is pytest
    monkeypatch.setenv("PATH", str(tmp_path))
    calls = tmp_path / "calls"
    calls.touch()

    def start(cgroup, values, code=0):
        (tmp_path / "systemctl").write_text(f'#!/bin/sh\necho "$@" >> {calls}\nexit {code}\n')
        (tmp_path / "systemctl").chmod(0o755)
        files = {f"sys/fs/cgroup/{name}/memory.min": value for name, value in values.items()}
        for name, text in {"proc/self/cgroup": f"0::/{cgroup}", **files}.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(f"{text}\n")
        protect_agent(tmp_path)
        return calls.read_text().splitlines()

    return start


def test_the_unit_of_an_older_version_and_its_slice_are_protected(start):
    assert start(SERVICE, {"system.slice": 0, SERVICE: 0}) == [
        "set-property --runtime system.slice MemoryMin=128M",
        "set-property --runtime kairos.service MemoryMin=128M",
    ]


@pytest.mark.parametrize(
    ("cgroup", "values"),
    [
        (SERVICE, {"system.slice": 1 << 30, SERVICE: 1 << 20}),
        (SERVICE, {}),
        ("user.slice", {"system.slice": 0, SERVICE: 0}),
    ],
    ids=["chosen values", "cgroup v1", "started by hand"],
)
def test_nothing_else_is_changed(start, cgroup, values):
    assert start(cgroup, values) == []


def test_the_cgroup_of_openrc_is_protected(start, tmp_path):
    assert start("openrc.kairos", {"openrc.kairos": 0}) == []
    assert (tmp_path / "sys/fs/cgroup/openrc.kairos/memory.min").read_text() == "128M"


def test_a_refusal_is_only_logged(start, caplog):
    start(SERVICE, {"system.slice": 0}, code=1)
    assert "cannot protect the agent's memory" in caplog.text
