"""The VPN's commands that the dashboard may run. The browser generates a guest's key pair, and sends the public key."""

from kairos_core import ActionParameter, DashboardAction

_NAME = ActionParameter("name", r"[a-z0-9][a-z0-9.-]*")
_KEY = ActionParameter("key", r"[A-Za-z0-9+/]{43}=", "--public-key={}")
_ALLOW = ActionParameter("allow", r"[\w.:,/\[\]-]+", "--allow={}", is_optional=True, is_list=True)
_VIA = ActionParameter("via", template="--via={}", is_optional=True)

ACTIONS = (
    DashboardAction("add-guest", "vpn peer add --keepalive=25", (_NAME, _KEY, _ALLOW, _VIA)),
    DashboardAction("remove-guest", "vpn peer remove", (_NAME, _VIA)),
)
