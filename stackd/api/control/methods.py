"""The list of all methods of the Control service, `stackd.v1.Control`, for the servers that offer them."""

from __future__ import annotations

from stackd.api.control.actions import ACTION_METHODS
from stackd.api.control.applications import APPLICATION_METHODS
from stackd.api.control.backups import BACKUP_METHODS
from stackd.api.control.build_logs import BUILD_LOG_METHODS
from stackd.api.control.builders import BUILDER_METHODS
from stackd.api.control.builds import BUILD_METHODS
from stackd.api.control.cluster_file import CLUSTER_FILE_METHODS
from stackd.api.control.cluster_settings import CLUSTER_SETTING_METHODS
from stackd.api.control.commits import COMMIT_METHODS
from stackd.api.control.dashboard import DASHBOARD_METHODS
from stackd.api.control.docker_api import DOCKER_METHODS
from stackd.api.control.environment_keys import ENVIRONMENT_KEY_METHODS
from stackd.api.control.exec import EXEC_METHODS
from stackd.api.control.file_keys import FILE_KEY_METHODS
from stackd.api.control.images import PUSHED_IMAGE_METHODS
from stackd.api.control.ingress import INGRESS_METHODS
from stackd.api.control.logs import LOG_METHODS
from stackd.api.control.networks import NETWORK_METHODS
from stackd.api.control.new_hosts import NEW_HOST_METHODS
from stackd.api.control.objects import OBJECT_METHODS
from stackd.api.control.plans import PLAN_METHODS
from stackd.api.control.previews import PREVIEW_METHODS
from stackd.api.control.registries import REGISTRY_METHODS
from stackd.api.control.releases import RELEASE_METHODS
from stackd.api.control.requests import REQUEST_METHODS
from stackd.api.control.restores import RESTORE_METHODS
from stackd.api.control.revisions import REVISION_METHODS
from stackd.api.control.runs import RUN_METHODS
from stackd.api.control.service import SERVICE_METHODS
from stackd.api.control.sign_ins import SIGN_IN_METHODS
from stackd.api.control.sources import SOURCE_METHODS
from stackd.api.control.stats import STATS_METHODS
from stackd.api.control.swarm_migration import SWARM_METHODS
from stackd.api.control.tag_checks import TAG_CHECK_METHODS
from stackd.api.control.urls import URL_METHODS
from stackd.api.control.usage_history import USAGE_HISTORY_METHODS
from stackd.api.control.volumes import VOLUME_METHODS
from stackd.api.control.why import WHY_METHODS

METHODS = (
    *SERVICE_METHODS,
    *CLUSTER_SETTING_METHODS,
    *NETWORK_METHODS,
    *NEW_HOST_METHODS,
    *VOLUME_METHODS,
    *OBJECT_METHODS,
    *FILE_KEY_METHODS,
    *LOG_METHODS,
    *REQUEST_METHODS,
    *SOURCE_METHODS,
    *PREVIEW_METHODS,
    *REVISION_METHODS,
    *RELEASE_METHODS,
    *PLAN_METHODS,
    *ACTION_METHODS,
    *CLUSTER_FILE_METHODS,
    *ENVIRONMENT_KEY_METHODS,
    *COMMIT_METHODS,
    *BUILD_METHODS,
    *REGISTRY_METHODS,
    *INGRESS_METHODS,
    *PUSHED_IMAGE_METHODS,
    *TAG_CHECK_METHODS,
    *DOCKER_METHODS,
    *EXEC_METHODS,
    *RUN_METHODS,
    *WHY_METHODS,
    *URL_METHODS,
    *APPLICATION_METHODS,
    *BUILDER_METHODS,
    *BUILD_LOG_METHODS,
    *STATS_METHODS,
    *USAGE_HISTORY_METHODS,
    *DASHBOARD_METHODS,
    *SIGN_IN_METHODS,
    *BACKUP_METHODS,
    *RESTORE_METHODS,
    *SWARM_METHODS,
)
