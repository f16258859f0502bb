"""Every command that a finding suggests has a test that runs it, or a reason why no test does."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parent.parent
SOURCES = [*ROOT.glob("kairos_*/**/*.py"), *ROOT.glob("plugins/*/kairos_*/**/*.py")]
REMEDY_ARGUMENT = {"Finding": 3, "Problem": 2, "AgentError": 1, "HungAgentError": 1, "LeftError": 1}
GROUPS = "cluster|engine|role|operator|vpn|name|ledger|plugins|backup|rollout|node|volume|notify"
COMMAND = re.compile(
    rf"(?<![\w/.-])(kairos (?:(?:{GROUPS}) )?[a-z][a-z-]*|ip (?:rule|route|link|address)|nft insert|kubectl \w+"
    r"|systemctl [a-z-]+"
    r"|(?:apt|chcon|chmod|firewall-cmd|journalctl|mkdir|modprobe|mv|rm|sed|swapoff|sysctl|timedatectl|useradd)"
    r"(?= |$))"
)

_HOST = "test_doctor_remedies.py::test_the_command_that_doctor_suggests_fixes_each_host_problem"
_AGENT = "test_doctor_remedies.py::test_doctor_advice_starts_a_stopped_agent_and_stopped_kubernetes"
_FIREWALLS = "test_doctor_firewalls.py::test_firewall_advice_opens_ports_and_allows_forwarding_on_a_subnet_router"
_GENERATION = "test_generations.py::test_a_new_cluster_generation_replaces_a_permanently_lost_master"
_SERVICES = "test_remedies_services.py::test_doctor_advice_fixes_systemd_services_and_rejoins_a_machine_that_left"
_IMAGE = "test_remedies_services.py::test_doctor_advice_fixes_the_problems_on_an_upstream_kairos_os_image"
_COPY = "test_remedies_services.py::test_doctor_advice_gives_a_cloned_machine_its_own_identity"
_SHARES = "test_remedies_plugins.py::test_doctor_advice_fixes_problems_with_dns_names_and_shared_services"
_BACKUPS = "test_remedies_plugins.py::test_doctor_advice_fixes_failed_backups_and_a_missing_backup_copy"
_RESTORE = "test_remedies_cluster.py::test_doctor_advice_fixes_an_interrupted_master_move_and_a_lost_master"
_ROLLOUT = "test_rollouts.py::test_a_failed_machine_halts_the_rollout_until_the_operator_skips_that_machine"
_VOLUMES_OFF = "test_volumes.py::test_an_upgraded_cluster_is_asked_first_and_then_names_each_unprotected_volume"
_ONE_MACHINE = "test_volumes.py::test_a_single_machine_keeps_old_backups_through_a_prune_and_a_deleted_claim"
_OUTSIDE = "test_volume_outside_copy.py::test_the_volume_of_a_single_machine_returns_from_the_outside_copy"
CLEARED_BY = {
    "kairos backup mirror": _OUTSIDE,
    **dict.fromkeys(("kairos volume enable", "kubectl annotate"), _VOLUMES_OFF),
    "kairos volume backup": "test_volumes.py::test_backups_survive_full_disks_and_bad_holders",
    "kairos volume restore": "test_volumes.py::test_each_command_that_gives_up_a_machine_brings_its_volumes_back",
    "kairos operator create": "test_volumes.py::test_the_advice_for_a_network_without_an_operator_key_clears_the_finding",  # noqa: E501
    **dict.fromkeys(("chmod", "sysctl", "ip route", "ip link"), _HOST),
    **dict.fromkeys(("kairos start", "kairos engine start"), _AGENT),
    **dict.fromkeys(("nft insert", "firewall-cmd"), _FIREWALLS),
    **dict.fromkeys(("kairos cluster new-generation", "kairos cluster adopt"), _GENERATION),
    **dict.fromkeys(("sed", "systemctl daemon-reload", "systemctl disable", "systemctl restart"), _SERVICES),
    **dict.fromkeys(("kairos engine restart", "kairos join"), _SERVICES),
    **dict.fromkeys(("mkdir", "mv"), _IMAGE),
    **dict.fromkeys(("kairos install", "kairos uninstall"), _COPY),
    **dict.fromkeys(("kairos name remove", "kubectl create", "kubectl label"), _SHARES),
    **dict.fromkeys(("kairos cluster move-master", "kairos restore"), _RESTORE),
    **dict.fromkeys(("kairos rollout abort", "kairos rollout resume"), _ROLLOUT),
    "kairos bridge": "test_first_advice.py::test_the_doctor_on_a_laptop_starts_a_bridge_or_advises_one",
    "kairos image": "test_images.py::test_holders_are_replaced_and_the_advice_of_the_doctor_works",
    "kubectl set": "test_images_in_use.py::test_workloads_get_a_new_image_without_a_conflict_and_the_advice_of_the_doctor_works",  # noqa: E501
    "kubectl edit": "test_kubernetes_reach.py::test_applications_are_reached_by_load_balancer_forward_and_exposing_pod",
    "kairos backup create": _BACKUPS,
    "kairos notify add": "test_notify.py::test_ntfy_gets_messages_and_reports_the_silence_of_the_whole_cluster",
    "kairos cluster defragment": "test_kubernetes_bad_days.py::test_a_full_etcd_is_reported_and_repaired",
    "kairos apply": "test_definition.py::test_apply_repairs_an_edited_file_and_a_restore_brings_back_the_settings_of_the_backup",  # noqa: E501
    "kairos upgrade": "test_upgrade.py::test_the_suggested_command_downgrades_a_machine_that_joined_after_a_rollback",
    "kairos rollout undo": "test_apply.py::test_applied_settings_can_be_combined_removed_and_undone",
    "kairos engine stop": "test_local_changes.py::test_the_suggested_command_restarts_a_master_that_waits_for_other_masters",  # noqa: E501
    "kairos cluster confirm": "test_remedies_cluster.py::test_doctor_advice_merges_two_competing_clusters_into_one",
    "kairos plugins install": "test_plugin_installation.py::test_the_advice_for_a_missing_plugin_installs_it",
    "kairos leave": "test_remedies_cluster.py::test_doctor_advice_replaces_a_master_with_high_network_latency",
    "kairos ledger delete": "test_full_ledger.py::test_a_cluster_forms_and_grows_with_a_full_ledger",
    "kairos role spare": "test_remedies_cluster.py::test_doctor_advice_marks_a_worker_as_the_replacement_for_a_lost_master",  # noqa: E501
    "kairos rotate": "test_remedies_cluster.py::test_doctor_advice_fixes_conflicting_secret_rotations_and_a_revoked_machine",  # noqa: E501
    "kubectl delete": "test_health_summary.py::test_the_health_summary_ignores_a_deleted_worker_but_not_a_lost_master",
    "kairos cluster grow": "test_failover_advice.py::test_the_advice_makes_an_upgraded_cluster_survive_the_loss_of_any_machine",  # noqa: E501
    "kubectl uncordon": "test_restore.py::test_the_advice_for_the_cordon_of_an_abandoned_removal_clears_the_finding",
    "kairos node remove": "test_node_remove.py::test_a_master_removes_an_offline_worker_which_leaves_on_its_return_and_can_rejoin",  # noqa: E501
    "systemctl enable": "test_remedies_services.py::test_doctor_advice_starts_a_stopped_containerd",
    "useradd": "test_remedies_plugins.py::test_doctor_advice_creates_the_missing_k0s_system_users",
    "ip rule": "test_doctor_networks.py::test_doctor_reports_whether_an_overlapping_route_overrides_the_vpn_route",
    "kairos admit": "test_secret_rotation.py::test_machines_that_require_approval_form_no_cluster_until_they_are_approved",  # noqa: E501
    "kairos operator adopt": "test_secret_rotation.py::test_a_lost_operator_key_can_be_replaced_in_a_running_cluster",
    "kairos role set": "test_doctor_remedies.py::test_the_suggested_command_demotes_a_second_manually_configured_master",  # noqa: E501
    "kairos vpn exit": "test_exit_node.py::test_a_machine_behind_nat_routes_through_a_node_that_allows_exit_traffic",
}
"""The system test that runs each command and sees the problem go away."""

WORKAROUNDS = {"kairos backup download": _BACKUPS, "kairos forward": _SHARES, "kairos volume export": _ONE_MACHINE}
"""The system test that runs each command that works around a problem. The finding stays until its cause is removed."""

ONLY_SHOW = {
    *("kairos doctor", "kairos status", "kairos engine logs", "kairos plugins list", "kairos vpn peers", "journalctl"),
    *("kairos ledger get", "kairos create-config", "kairos generate-token", "kairos backup list", "ip address"),
    *("kubectl get", "kubectl version", "kairos volume list", "kairos logs", "kairos open"),
}
"""Commands that print something and change nothing, so they cannot clear a finding."""

CANNOT_RUN = {
    "apt": "lab machines share the host's packages",
    "chcon": "it needs a kernel that enforces SELinux",
    "modprobe": "lab machines share the host's kernel modules",
    "swapoff": "lab machines share the host's swap",
    "timedatectl": "lab machines share the host's clock",
}


def remedy_texts(tree: ast.Module, shared: dict[str, list[ast.AST]]) -> Iterator[str]:
    """Yield the strings from which a module builds its remedies, following variables, constants and functions."""
    definitions = shared | definitions_in(tree)
    calls = (node for node in ast.walk(tree) if isinstance(node, ast.Call))
    pending: list[ast.AST] = []
    for call in calls:
        if at := REMEDY_ARGUMENT.get(getattr(call.func, "id", "")):
            pending += [*call.args[at:], *(each.value for each in call.keywords if each.arg == "remedy")]
    seen = set()
    while pending:
        for node in ast.walk(pending.pop()):
            if isinstance(node, ast.Constant) and isinstance(node.value, str):
                yield node.value
            elif isinstance(node, ast.Name) and node.id not in seen:
                seen.add(node.id)
                pending += definitions.get(node.id, [])


def definitions_in(tree: ast.Module) -> dict[str, list[ast.AST]]:
    found: dict[str, list[ast.AST]] = {}
    for node in ast.walk(tree):
        if isinstance(node, ast.Assign | ast.AnnAssign) and node.value:
            for name in ast.walk(node.targets[0] if isinstance(node, ast.Assign) else node.target):
                found.setdefault(getattr(name, "id", ""), []).append(node.value)
        elif isinstance(node, ast.FunctionDef):
            found.setdefault(node.name, []).extend(node.body[bool(ast.get_docstring(node)) :])
    return found


def test_every_command_that_doctor_suggests_is_listed_as_tested_or_exempt() -> None:
    trees = {path: ast.parse(path.read_text()) for path in SOURCES}
    constants = {name: nodes for t in trees.values() for name, nodes in definitions_in(t).items() if name.isupper()}
    known = {*CLEARED_BY, *ONLY_SHOW, *CANNOT_RUN, *WORKAROUNDS}
    found = {
        command: str(path.relative_to(ROOT))
        for path, tree in trees.items()
        for text in remedy_texts(tree, constants)
        for command in COMMAND.findall(text)
    }
    assert found.keys() >= {"chmod", "kairos start", "kairos cluster confirm"}
    missing = {command: path for command, path in found.items() if command not in known}
    assert missing == {}, "write a test that runs the command and sees the finding clear, and add it to CLEARED_BY"


def test_every_test_that_is_listed_for_a_suggested_command_exists() -> None:
    for file, name in (each.split("::") for each in (CLEARED_BY | WORKAROUNDS).values()):
        assert f"def {name}(" in (ROOT / "tests/system" / file).read_text()
