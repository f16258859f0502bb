"""The fleet plugin's commands that the dashboard may run."""

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any

from kairos_core import ActionParameter, ControlError, DashboardAction
from kairos_sdk.text import clean


def follow_rollout(get: Callable[..., Any], values: Mapping[str, str], *, kind: str = "") -> Iterator[str]:
    """Wait for the machines that a complete rollout has left out, because they were offline. Raises ControlError."""
    kind = kind or values.get("kind", "")
    found = [each["id"] for each in get("rollouts")["rollouts"] if kind in ("", each["kind"])]
    if not found:  # the command had nothing to change
        return
    awaited: set[str] = set()
    while rollout := next((each for each in get("rollouts")["rollouts"] if each["id"] == found[-1]), None):
        rows = [row for row in rollout["machines"] if row["step"] != "done"]
        if gone := awaited - {row["name"] for row in rollout["machines"]}:
            raise ControlError(f"not changed, because removed or skipped: {clean(', '.join(sorted(gone)), 200)}")
        if not rollout["machines"] and rollout["missed"]:
            raise ControlError(rollout["message"])
        if not rows:
            return
        awaited = {row["name"] for row in rows}
        if failed := next((row for row in rows if row["step"] == "failed"), None):
            raise ControlError(f"{failed['name']}: {failed['reason']}")
        if rollout["status"] == "aborted":
            raise ControlError("the rollout is aborted")
        yield "not changed yet: " + clean(", ".join(f"{row['name']} ({row['step']})" for row in rows), 200)
    raise ControlError("another rollout has replaced this one before all machines had changed")


_optional = partial(ActionParameter, is_optional=True)

_NODE = ActionParameter("node")
_KIND = _optional("kind", "[a-z-]+")
_LOG = (
    _optional("source", "engine", "--{}"),
    _optional("lines", r"\d+", "--lines={}"),
    _optional("follow", "follow", "--{}"),
)
_PLACE = "https?://[^/@]+(/.*)?|/.+"  # no login in a URL, because the bridge logs each command
_RELEASE = (ActionParameter("version", r"[\w.+-]+"), _optional("from", _PLACE, "--from={}"))
_TARGET = _optional("target", "engine|reboot", "--{}")
_follow_restart = partial(follow_rollout, kind="restart")
_follow_upgrade = partial(follow_rollout, kind="kubernetes")

ACTIONS = (
    DashboardAction("backup", "backup create"),
    DashboardAction("restore", "restore", has_plan=True),
    DashboardAction("logs", "logs", (_NODE, *_LOG), is_read_only=True),
    DashboardAction("restart", "restart", (_NODE, _TARGET), has_plan=True, follow=_follow_restart),
    DashboardAction("upgrade-kubernetes", "upgrade kubernetes", _RELEASE, has_plan=True, follow=_follow_upgrade),
    DashboardAction("pause-rollout", "rollout pause", (_KIND,)),
    DashboardAction("resume-rollout", "rollout resume", (_KIND,), follow=follow_rollout),
    DashboardAction("abort-rollout", "rollout abort", (_KIND,)),
    DashboardAction("undo-rollout", "rollout undo", (_KIND,), has_plan=True, follow=follow_rollout),
)
