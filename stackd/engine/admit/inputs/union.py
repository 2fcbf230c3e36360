"""The union of all inputs, and the subsets that admission treats alike."""

from __future__ import annotations

from stackd.engine.admit.inputs.answers import JudgeAnswers
from stackd.engine.admit.inputs.audit import RecordAction, RecordTaskAction
from stackd.engine.admit.inputs.backups import RecordRestore, ReportBackup, ResumeBackups, SetBackupTarget
from stackd.engine.admit.inputs.builds import (
    PlaceBuild,
    RecordBuild,
    RecordBuildFailure,
    ReportBuilderLack,
    ReportBuilds,
    RequestBuilds,
    RequestHotfixBuilds,
    RetryBuild,
)
from stackd.engine.admit.inputs.canary import JudgeCanary
from stackd.engine.admit.inputs.certificates import (
    CreateAuthority,
    FinishRootRotation,
    PutCertificates,
    ReportExtendedRoots,
    ReportUserCertificate,
    RotateRoot,
    RotateToken,
)
from stackd.engine.admit.inputs.cluster import RaiseLevel, ReportClock, UpdateCluster
from stackd.engine.admit.inputs.cluster_file import AddRecoveryKey, BindNode, ReportAgreement, UndoDrift
from stackd.engine.admit.inputs.data_identity import (
    DataReport,
    ReportClusterRestore,
    ReportCopies,
    ReportDuplicates,
    ReportFork,
    ReportMissingVolume,
    ReportSurvey,
    ReportUpkeep,
)
from stackd.engine.admit.inputs.data_operations import ReportCheckpoint, ReportDataRollback, ReportRehearsal, RestoreInput
from stackd.engine.admit.inputs.entry_dns import PutEntryName
from stackd.engine.admit.inputs.images import SetImages, SetLogin
from stackd.engine.admit.inputs.keys import AddFileKey, ChangeEnvironmentKey
from stackd.engine.admit.inputs.mirrors import ReportMirrors
from stackd.engine.admit.inputs.nodes import (
    AdmitNode,
    LeaveCluster,
    RegisterNode,
    RemoveNode,
    ReportManagers,
    ReportNode,
    ReportNodeClock,
    ReportTasks,
    UpdateNode,
)
from stackd.engine.admit.inputs.objects import (
    AttachContainer,
    CreateFile,
    CreateNetwork,
    DetachContainer,
    RelabelFile,
    RemoveObject,
    RenewNetworkKeys,
    UpdateFile,
)
from stackd.engine.admit.inputs.promotion import ReportCandidate, ReportDefinitions, ReportStackProblem
from stackd.engine.admit.inputs.reconcile import FullPass, Wake
from stackd.engine.admit.inputs.runs import ReleaseOneOff, ScheduledTime, StartOneOff, StartRun, StopRun
from stackd.engine.admit.inputs.services import (
    CreateService,
    ForceUpdate,
    PauseService,
    RecordSpelling,
    RemoveService,
    RetryServices,
    RollbackService,
    ScaleService,
    SetSpec,
    SetStopped,
)
from stackd.engine.admit.inputs.sign_ins import SignInInput
from stackd.engine.admit.inputs.sources import (
    ApproveSource,
    FreeStacks,
    PutSource,
    RemoveSource,
    ReportHealingPlan,
    ReportNotifications,
    ReportPullRequests,
    ReportSource,
    ReportTokenExpiries,
    SetPreviews,
    SetWebhook,
    SuspendSource,
)
from stackd.engine.admit.inputs.stacks import AnyDeployment, DeployRevision, RemoveStack, StageContent
from stackd.engine.admit.inputs.users import PutUser, RemoveUser
from stackd.engine.admit.inputs.volumes import (
    HoldCopy,
    MoveVolumes,
    ReleaseVolume,
    RemoveVolume,
    ReportVolumes,
    RestartVolumeUsers,
)
from stackd.engine.state.values.tag_lookups import ReportTagLookups

Input = (
    StageContent
    | AnyDeployment
    | ScaleService
    | ForceUpdate
    | SetSpec
    | CreateService
    | RecordTaskAction
    | RecordAction
    | RollbackService
    | PauseService
    | SetStopped
    | RetryServices
    | JudgeCanary
    | JudgeAnswers
    | ReportCandidate
    | ReportDefinitions
    | ReportStackProblem
    | ScheduledTime
    | StartRun
    | StopRun
    | StartOneOff
    | ReleaseOneOff
    | RemoveService
    | RemoveStack
    | UpdateCluster
    | CreateNetwork
    | AttachContainer
    | DetachContainer
    | RenewNetworkKeys
    | CreateFile
    | UpdateFile
    | RelabelFile
    | RemoveObject
    | PutSource
    | RemoveSource
    | SuspendSource
    | SetWebhook
    | SetPreviews
    | ReportPullRequests
    | FreeStacks
    | ApproveSource
    | ReportSource
    | ReportHealingPlan
    | ReportNotifications
    | ReportTokenExpiries
    | ReportTagLookups
    | RegisterNode
    | ReportNode
    | ReportNodeClock
    | ReportClock
    | RemoveNode
    | AdmitNode
    | UpdateNode
    | LeaveCluster
    | ReportManagers
    | CreateAuthority
    | RotateToken
    | RotateRoot
    | FinishRootRotation
    | ReportExtendedRoots
    | ReportUserCertificate
    | AddFileKey
    | AddRecoveryKey
    | BindNode
    | UndoDrift
    | ReportAgreement
    | ChangeEnvironmentKey
    | SetLogin
    | SetImages
    | ReportBuilds
    | RetryBuild
    | PlaceBuild
    | ReportBuilderLack
    | RecordBuild
    | RecordBuildFailure
    | RequestBuilds
    | RequestHotfixBuilds
    | RecordSpelling
    | PutUser
    | RemoveUser
    | SignInInput
    | ReportTasks
    | Wake
    | FullPass
    | RaiseLevel
    | ReleaseVolume
    | RemoveVolume
    | ReportVolumes
    | ReportMirrors
    | DataReport
    | RestoreInput
    | SetBackupTarget
    | ReportBackup
    | RecordRestore
    | ResumeBackups
    | RestartVolumeUsers
    | HoldCopy
    | PutCertificates
    | PutEntryName
    | MoveVolumes
)


OBSERVATIONS = (
    ReleaseOneOff,
    ScheduledTime,
    ReportTasks,
    ReportNode,
    ReportNodeClock,
    ReportClock,
    ReportExtendedRoots,
    ReportUserCertificate,
    RegisterNode,
    ReportManagers,
    ReportSource,
    ReportPullRequests,
    ReportBuilds,
    RetryBuild,
    PlaceBuild,
    ReportBuilderLack,
    ReportHealingPlan,
    ReportNotifications,
    ReportTokenExpiries,
    ReportTagLookups,
    ReportAgreement,
    Wake,
    FullPass,
    RaiseLevel,
    ReportVolumes,
    ReportMirrors,
    ReportCopies,
    ReportSurvey,
    ReportFork,
    ReportUpkeep,
    ReportDuplicates,
    ReportClusterRestore,
    ReportMissingVolume,
    ReportBackup,
    ReportCheckpoint,
    ReportDataRollback,
    ReportRehearsal,
    JudgeCanary,
    JudgeAnswers,
    ReportCandidate,
    ReportDefinitions,
    ReportStackProblem,
)
"""Input types that report observed state, as opposed to commands that request a change."""

CommandWithRole = (
    DeployRevision
    | SetSpec
    | CreateService
    | CreateFile
    | UpdateFile
    | CreateNetwork
    | SetImages
    | RecordBuild
    | RecordBuildFailure
)
"""Commands whose `role` is the one in their sender's certificate. In other inputs, `role` belongs to a node, token or user."""
