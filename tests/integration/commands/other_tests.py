"""The commands whose cases are elsewhere, because they need more than one daemon with processes."""

_CLUSTER = "tests/integration/cli/test_cluster_commands.py::"
_LIFE_CYCLE = _CLUSTER + "test_cluster_lifecycle_init_join_remote_access_ca_rotation_and_leave"
_RESTORE = _CLUSTER + "test_cluster_restore_recovers_the_state_and_workers_reconnect"
_FORCE_NEW = _CLUSTER + "test_cluster_force_new_recovers_a_manager_that_lost_quorum"
_ATTACH = (
    "tests/integration/cluster/test_attached_containers.py::"
    "test_standalone_container_attaches_to_and_detaches_from_an_overlay_network"
)
_SWARM = "tests/integration/takeover/test_swarm_in_place.py::test_swarm_stack_moves_to_stackd_and_back_with_its_data"
_UNIT = "tests/integration/install/test_service.py::test_service_unit_keeps_tasks_and_options_across_reinstall_and_removal"

IN_CI = {
    # A registry
    "image outdated": "tests/integration/images/test_outdated.py::test_a_remote_viewer_learns_at_once_that_a_tag_has_moved",
    # Several hosts
    "cluster backup": _RESTORE,
    "cluster ca rotate": _LIFE_CYCLE,
    "cluster ca user": _LIFE_CYCLE,
    "cluster force-new": _FORCE_NEW,
    "cluster join": _LIFE_CYCLE,
    "cluster join-token": _LIFE_CYCLE,
    "cluster leave": _LIFE_CYCLE,
    "cluster restore": _RESTORE,
    "network renew-keys": (
        "tests/integration/cluster/test_network_key_rotation.py::"
        "test_network_renew_keys_rotates_all_keys_and_keeps_connectivity"
    ),
    "node demote": _LIFE_CYCLE,
    "node promote": _LIFE_CYCLE,
    "node reboot": (
        "tests/integration/cluster/test_node_reboot.py::test_a_single_locking_server_is_patched_without_a_drain_and_then_skipped"
    ),
    "node rm": _FORCE_NEW,
    "trust": "tests/integration/cluster/test_ingress.py::test_ingress_serves_https_with_the_cluster_ca_and_redirects_http",
    "volume abandon": (
        "tests/integration/cluster/test_volume_affinity.py::"
        "test_task_waits_for_the_down_node_that_has_its_volume_until_a_user_gives_up_the_data"
    ),
    "volume move": (
        "tests/integration/cluster/test_volume_backups.py::"
        "test_database_volume_is_backed_up_under_writes_then_restored_and_moved"
    ),
    # Docker, Compose or Swarm
    "import compose": (
        "tests/integration/takeover/test_import_from_compose.py::"
        "test_import_compose_copies_the_original_file_with_comments_and_variables"
    ),
    "import swarm": _SWARM,
    "network attach": _ATTACH,
    "network detach": _ATTACH,
    "stack hand-back": _SWARM,
    # A host of its own, or a browser
    "doctor": "tests/integration/cli/test_doctor.py::test_doctor_detects_a_running_daemon",
    "service-unit install": _UNIT,
    "service-unit remove": _UNIT,
    "service-unit stop-tasks": (
        "tests/integration/node/test_host_shutdown.py::"
        "test_host_shutdown_sends_a_task_its_stop_signal_once_and_the_task_runs_again_after_boot"
    ),
    "ui": "tests/integration/node/test_dashboard.py::test_dashboard_shows_services_and_failures_and_updates_live",
}

ONLY_LONG = {
    # It installs a Debian package on booted systems, which takes minutes.
    "node upgrade": (
        "tests/integration/install/test_node_upgrade.py::"
        "test_a_user_with_sudo_upgrades_two_nodes_that_lose_their_quorum_meanwhile"
    ),
}
"""CI doesn't run these commands against a real daemon. `make test-long` does."""
