"""Lets the dashboard add a machine with `kairos deploy`. Without a terminal, ssh asks no questions."""

from kairos_core import ActionParameter, DashboardAction

ACTIONS = (DashboardAction("add-machine", "deploy --config={config}", (ActionParameter("host", r"[\w.+@:/%\[\]-]+"),)),)
