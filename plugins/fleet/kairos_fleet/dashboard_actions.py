"""The fleet plugin's commands that the dashboard may run.

The commands do not wait for a rollout to end, because the dashboard shows the rollout's progress itself.
"""

from functools import partial

from kairos_core import ActionParameter, DashboardAction

_action = partial(DashboardAction, needs_key=True)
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

ACTIONS = (
    DashboardAction("backup", "backup create"),
    DashboardAction("restore", "restore", has_plan=True),
    _action("logs", "logs", (_NODE, *_LOG), is_read_only=True),
    _action("restart", "restart --no-wait", (_NODE, _optional("target", "engine|reboot", "--{}")), has_plan=True),
    _action("upgrade-kubernetes", "upgrade kubernetes --no-wait", _RELEASE, has_plan=True),
    _action("pause-rollout", "rollout pause", (_KIND,)),
    _action("resume-rollout", "rollout resume --no-wait", (_KIND,)),
    _action("abort-rollout", "rollout abort", (_KIND,)),
    _action("undo-rollout", "rollout undo --no-wait", (_KIND,), has_plan=True),
)
