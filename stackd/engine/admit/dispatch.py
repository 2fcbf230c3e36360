"""Passes each kind of input to the function that applies it."""

from __future__ import annotations

from functools import partial
from typing import assert_never

from stackd.engine.admit.audit import audited, record_action
from stackd.engine.admit.commands.access.ca import (
    create_authority,
    extend_roots,
    finish_root_rotation,
    rotate_root,
    rotate_token,
)
from stackd.engine.admit.commands.access.environment_keys import change_environment_key
from stackd.engine.admit.commands.access.sign_ins import create_sign_in, revoke_sign_ins, use_sign_in
from stackd.engine.admit.commands.access.users import put_user, record_certificate, remove_user
from stackd.engine.admit.commands.cluster.clock import report_clock
from stackd.engine.admit.commands.cluster.cluster_file import (
    add_recovery_key,
    admit_declared_node,
    bind_node,
    report_agreement,
    undo_drift,
)
from stackd.engine.admit.commands.cluster.full_pass import full_pass
from stackd.engine.admit.commands.cluster.notifications import report_cluster_notifications
from stackd.engine.admit.commands.cluster.settings import add_file_key, raise_level, update_cluster
from stackd.engine.admit.commands.images.build_placement import place_build, report_builder_lack
from stackd.engine.admit.commands.images.builds import (
    record_build,
    record_build_failure,
    report_builds,
    request_builds,
    request_hotfix_builds,
    retry_build,
)
from stackd.engine.admit.commands.images.registries import report_tag_lookups, set_images, set_login
from stackd.engine.admit.commands.networks.attached_containers import attach_container, detach_container
from stackd.engine.admit.commands.networks.network_keys import renew_network_keys
from stackd.engine.admit.commands.nodes.lifecycle import (
    register_node,
    remove_node,
    report_node,
    report_node_clock,
    report_tasks,
)
from stackd.engine.admit.commands.nodes.membership import admit_node, leave_cluster, report_managers, update_node
from stackd.engine.admit.commands.releases.data_rollback import (
    cancel_data_rollback,
    deploy_without_tasks,
    report_data_rollback,
    start_data_rollback,
)
from stackd.engine.admit.commands.releases.deploy import apply_stacks, deploy_commit, restore_stacks, stage_content
from stackd.engine.admit.commands.releases.pull_requests import change_source, report_pull_requests, set_previews
from stackd.engine.admit.commands.releases.rehearsals import report_rehearsal, start_rehearsal, stop_rehearsal
from stackd.engine.admit.commands.releases.removal import remove_service, remove_stack
from stackd.engine.admit.commands.releases.repairs import repair_stacks, report_healing_plan
from stackd.engine.admit.commands.releases.retries import retry_services
from stackd.engine.admit.commands.routes.certificates import put_certificates
from stackd.engine.admit.commands.routes.entry_dns import put_entry_name
from stackd.engine.admit.commands.services.answers import judge_answers
from stackd.engine.admit.commands.services.canary import judge_canary
from stackd.engine.admit.commands.services.content_updates import update_file
from stackd.engine.admit.commands.services.docker_spelling import record_spelling
from stackd.engine.admit.commands.services.manual_commands import create_service, record_task_action
from stackd.engine.admit.commands.services.member_stops import hold_copy
from stackd.engine.admit.commands.services.objects import create_file, create_network, relabel_file, remove_object
from stackd.engine.admit.commands.services.one_offs import release_one_off, start_one_off
from stackd.engine.admit.commands.services.rollout_pause import pause_service
from stackd.engine.admit.commands.services.runs import serve_scheduled_time, start_run, stop_run
from stackd.engine.admit.commands.services.stops import set_stopped
from stackd.engine.admit.commands.services.updates import force_update, rollback_service, scale_service, set_spec
from stackd.engine.admit.commands.sources.candidates import report_definitions, report_stack_problem
from stackd.engine.admit.commands.sources.lifecycle import (
    approve_source,
    free_stacks,
    set_webhook,
)
from stackd.engine.admit.commands.sources.promotion import report_candidate
from stackd.engine.admit.commands.sources.reports import report_notifications, report_source, report_token_expiries
from stackd.engine.admit.commands.volumes.backups import (
    move_volumes,
    record_restore,
    report_backup,
    restart_volume_users,
    resume_backups,
    set_backup_target,
)
from stackd.engine.admit.commands.volumes.checkpoints import report_checkpoint, skip_checkpoint
from stackd.engine.admit.commands.volumes.copies import release_volume, remove_volume, report_volumes
from stackd.engine.admit.commands.volumes.data_reports import admit_data_report
from stackd.engine.admit.commands.volumes.mirrors import report_mirrors
from stackd.engine.admit.inputs import (
    AddFileKey,
    AddRecoveryKey,
    AdmitNode,
    Applied,
    ApplyStacks,
    ApproveSource,
    AttachContainer,
    BindNode,
    CancelDataRollback,
    ChangeEnvironmentKey,
    CreateAuthority,
    CreateFile,
    CreateNetwork,
    CreateService,
    CreateSignIn,
    DeployCommit,
    DetachContainer,
    FinishRootRotation,
    ForceUpdate,
    FreeStacks,
    FullPass,
    HoldCopy,
    Input,
    JudgeAnswers,
    JudgeCanary,
    LeaveCluster,
    MoveVolumes,
    PauseService,
    PlaceBuild,
    PutCertificates,
    PutEntryName,
    PutSource,
    PutUser,
    RaiseLevel,
    RecordAction,
    RecordBuild,
    RecordBuildFailure,
    RecordRestore,
    RecordSpelling,
    RecordTaskAction,
    RegisterNode,
    RelabelFile,
    ReleaseOneOff,
    ReleaseVolume,
    RemoveNode,
    RemoveObject,
    RemoveService,
    RemoveSource,
    RemoveStack,
    RemoveUser,
    RemoveVolume,
    RenewNetworkKeys,
    RepairStacks,
    ReportAgreement,
    ReportBackup,
    ReportBuilderLack,
    ReportBuilds,
    ReportCandidate,
    ReportCheckpoint,
    ReportClock,
    ReportClusterRestore,
    ReportCopies,
    ReportDataRollback,
    ReportDefinitions,
    ReportDuplicates,
    ReportExtendedRoots,
    ReportFork,
    ReportHealingPlan,
    ReportManagers,
    ReportMirrors,
    ReportMissingVolume,
    ReportNode,
    ReportNotifications,
    ReportPullRequests,
    ReportRehearsal,
    ReportSource,
    ReportStackProblem,
    ReportSurvey,
    ReportTasks,
    ReportTokenExpiries,
    ReportUpkeep,
    ReportUserCertificate,
    ReportVolumes,
    RequestBuilds,
    RequestHotfixBuilds,
    RestartVolumeUsers,
    RestoreStacks,
    ResumeBackups,
    RetryBuild,
    RetryServices,
    RevokeSignIns,
    RollbackService,
    RotateRoot,
    RotateToken,
    ScaleService,
    ScheduledTime,
    SetBackupTarget,
    SetImages,
    SetLogin,
    SetPreviews,
    SetSpec,
    SetStopped,
    SetWebhook,
    SkipCheckpoint,
    StageContent,
    StartDataRollback,
    StartOneOff,
    StartRehearsal,
    StartRun,
    StopRehearsal,
    StopRun,
    SuspendSource,
    UndoDrift,
    UpdateCluster,
    UpdateFile,
    UpdateNode,
    UseSignIn,
    Wake,
)
from stackd.engine.admit.inputs.nodes import ReportNodeClock
from stackd.engine.admit.policy.isolation import checked_isolation
from stackd.engine.admit.policy.validation import validate
from stackd.engine.state.dirty import UNFILLED, Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.values.tag_lookups import ReportTagLookups


def dispatch(draft: Draft, dirty: Dirty, given: Input) -> Applied:
    match given:
        case ReportTasks():
            return report_tasks(draft, dirty, given)
        case Wake():
            if given.whole:
                dirty.mark(given.services)
            else:
                dirty.mark_due(given.services)
            for service in given.unfilled:
                dirty.mark_slot(service, UNFILLED)
            return Applied(changed=False)
        case ReportClock():
            return report_clock(draft, given)
        case FullPass():
            return full_pass(draft, dirty, given)
        case ReleaseVolume():
            return release_volume(draft, dirty, given)
        case RemoveVolume():
            return remove_volume(draft, dirty, given)
        case ReportMirrors():
            return report_mirrors(draft, given)
        case ReportVolumes():
            return report_volumes(draft, dirty, given)
        case (
            ReportCopies()
            | ReportSurvey()
            | ReportFork()
            | ReportUpkeep()
            | ReportDuplicates()
            | ReportClusterRestore()
            | ReportMissingVolume()
        ):
            return admit_data_report(draft, dirty, given)
        case SetBackupTarget():
            return set_backup_target(draft, dirty, given)
        case ReportBackup():
            return report_backup(draft, given)
        case RecordRestore():
            return record_restore(draft, dirty, given)
        case ResumeBackups():
            return resume_backups(draft, given)
        case ReportCheckpoint():
            return report_checkpoint(draft, dirty, given)
        case SkipCheckpoint():
            return skip_checkpoint(draft, dirty, given)
        case StartDataRollback():
            return start_data_rollback(draft, dirty, given)
        case ReportDataRollback():
            return report_data_rollback(draft, dirty, given)
        case CancelDataRollback():
            return cancel_data_rollback(draft, dirty, given)
        case StartRehearsal():
            return start_rehearsal(draft, given)
        case ReportRehearsal():
            return report_rehearsal(draft, dirty, given)
        case StopRehearsal():
            return stop_rehearsal(draft, dirty, given)
        case MoveVolumes():
            return move_volumes(draft, dirty, given)
        case RestartVolumeUsers():
            return restart_volume_users(draft, dirty, given)
        case HoldCopy():
            return hold_copy(draft, dirty, given)
        case RaiseLevel():
            return raise_level(draft, dirty, given)
        case StageContent():
            return stage_content(draft, given)
        case RepairStacks():
            return repair_stacks(draft, dirty, given)
        case ReportHealingPlan():
            return report_healing_plan(draft, given)
        case ApplyStacks():
            return apply_stacks(draft, dirty, given)
        case DeployCommit():
            return deploy_commit(draft, dirty, given)
        case RestoreStacks() if given.data_rollback:
            return deploy_without_tasks(draft, dirty, given)
        case RestoreStacks():
            return restore_stacks(draft, dirty, given)
        case RemoveStack():
            return remove_stack(draft, dirty, given)
        case ScaleService():
            return scale_service(draft, dirty, given)
        case ForceUpdate():
            return force_update(draft, dirty, given)
        case SetSpec():
            with checked_isolation(draft, given):
                return set_spec(draft, dirty, given)
        case CreateService():
            with checked_isolation(draft, given):
                return create_service(draft, dirty, given)
        case RecordAction():
            return record_action(draft, given)
        case RecordTaskAction():
            return record_task_action(draft, given)
        case RollbackService():
            with checked_isolation(draft, given):
                return rollback_service(draft, dirty, given)
        case RetryServices():
            return retry_services(draft, dirty, given)
        case SetStopped():
            return set_stopped(draft, dirty, given)
        case PauseService():
            return pause_service(draft, dirty, given)
        case JudgeAnswers():
            return judge_answers(draft, dirty, given)
        case JudgeCanary():
            return judge_canary(draft, dirty, given)
        case ReportDefinitions():
            return report_definitions(draft, given)
        case ReportStackProblem():
            return report_stack_problem(draft, given)
        case ReportCandidate():
            return report_candidate(draft, given)
        case ScheduledTime():
            return serve_scheduled_time(draft, dirty, given)
        case StartRun():
            return start_run(draft, dirty, given)
        case StopRun():
            return stop_run(draft, dirty, given)
        case StartOneOff():
            return start_one_off(draft, dirty, given)
        case ReleaseOneOff():
            return release_one_off(draft, dirty, given)
        case RemoveService():
            return remove_service(draft, dirty, given)
        case RegisterNode():
            return register_node(draft, dirty, given)
        case ReportNode():
            return report_node(draft, dirty, given)
        case ReportNodeClock():
            return report_node_clock(draft, given)
        case RemoveNode():
            return remove_node(draft, dirty, given)
        case AdmitNode():
            return admit_declared_node(draft, dirty, given) if given.entry else admit_node(draft, given)
        case BindNode():
            return bind_node(draft, dirty, given)
        case UndoDrift():
            return undo_drift(draft, dirty, given, partial(apply_as_admin, draft, dirty))
        case ReportAgreement():
            return report_agreement(draft, given)
        case AddRecoveryKey():
            return add_recovery_key(draft, given)
        case UpdateNode():
            return update_node(draft, dirty, given)
        case LeaveCluster():
            return leave_cluster(draft, dirty, given)
        case ReportManagers():
            return report_managers(draft, dirty, given)
        case CreateAuthority():
            return create_authority(draft, given)
        case RotateToken():
            return rotate_token(draft, given)
        case RotateRoot():
            return rotate_root(draft, given)
        case FinishRootRotation():
            return finish_root_rotation(draft, given)
        case ReportExtendedRoots():
            return extend_roots(draft, given)
        case ReportUserCertificate():
            return record_certificate(draft, given)
        case ChangeEnvironmentKey():
            return change_environment_key(draft, given)
        case AddFileKey():
            return add_file_key(draft, given)
        case SetLogin():
            return set_login(draft, given)
        case SetImages():
            return set_images(draft, given)
        case ReportBuilds():
            return report_builds(draft, given)
        case RecordBuild():
            return record_build(draft, given)
        case RecordBuildFailure():
            return record_build_failure(draft, given)
        case PlaceBuild():
            return place_build(draft, given)
        case ReportBuilderLack():
            return report_builder_lack(draft, given)
        case RetryBuild():
            return retry_build(draft, given)
        case RequestBuilds():
            return request_builds(draft, given)
        case RequestHotfixBuilds():
            return request_hotfix_builds(draft, given)
        case PutCertificates():
            return put_certificates(draft, given)
        case PutEntryName():
            return put_entry_name(draft, given)
        case RecordSpelling():
            return record_spelling(draft, given)
        case PutUser():
            return put_user(draft, given)
        case RemoveUser():
            return remove_user(draft, given)
        case CreateSignIn():
            return create_sign_in(draft, given)
        case UseSignIn():
            return use_sign_in(draft, given)
        case RevokeSignIns():
            return revoke_sign_ins(draft, given)
        case UpdateCluster():
            return update_cluster(draft, dirty, given)
        case CreateNetwork():
            return create_network(draft, dirty, given)
        case AttachContainer():
            return attach_container(draft, dirty, given)
        case DetachContainer():
            return detach_container(draft, dirty, given)
        case RenewNetworkKeys():
            return renew_network_keys(draft, given)
        case CreateFile():
            return create_file(draft, given)
        case UpdateFile():
            return update_file(draft, dirty, given)
        case RelabelFile():
            return relabel_file(draft, given)
        case RemoveObject():
            return remove_object(draft, dirty, given)
        case PutSource() | SuspendSource() | RemoveSource():
            return change_source(draft, dirty, given)
        case SetWebhook():
            return set_webhook(draft, given)
        case SetPreviews():
            return set_previews(draft, dirty, given)
        case FreeStacks():
            return free_stacks(draft, given)
        case ReportPullRequests():
            return report_pull_requests(draft, dirty, given)
        case ApproveSource():
            return approve_source(draft, given)
        case ReportSource():
            return report_source(draft, given)
        case ReportTokenExpiries():
            return report_token_expiries(draft, given)
        case ReportTagLookups():
            return report_tag_lookups(draft, given)
        case ReportNotifications():
            return report_notifications(draft, given) if given.name else report_cluster_notifications(draft, given)
        case other:
            assert_never(other)


def apply_as_admin(draft: Draft, dirty: Dirty, command: Input) -> Applied:
    """Validate, apply and audit a command of the cluster file, without the limits of its source."""
    validate(draft, command)
    return audited(draft, command, lambda: dispatch(draft, dirty, command))
