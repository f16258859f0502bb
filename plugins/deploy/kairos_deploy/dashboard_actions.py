"""Defines the dashboard action that adds a machine by running `kairos deploy`.

The action has no terminal, so ssh cannot prompt the user.
"""

from kairos_core import ActionParameter, DashboardAction

ACTIONS = (DashboardAction("add-machine", "deploy --config={config}", (ActionParameter("host", r"[\w.+@:/%\[\]-]+"),)),)
