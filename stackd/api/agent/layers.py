"""The leader's requests about the files that a node's containers keep outside their volumes."""

from __future__ import annotations

from stackd.api.agent.query import QueryRequest, QueryResponse
from stackd.base.ids import TaskId
from stackd.base.records import Record
from stackd.engine.state.values.data_identity import DataMount
from stackd.engine.state.values.layers import DataFolder

KEEPS_LAYERS_FEATURE = "keeps-layers"
LOOKS_ON_REQUEST_FEATURE = "looks-on-request"

LOOK_SECONDS = 2.0
"""Time after which a node answers a `LookRequest` with what it has found so far."""


class ReleaseLayersRequest(QueryRequest, tag="release-layers", kw_only=True):
    """A request to stop keeping the ended containers with these `LayerReport.name`s."""

    names: tuple[str, ...]


class LayersReleased(QueryResponse, tag="layers-released", kw_only=True):
    """The node's next description shows the result."""


class LookRequest(QueryRequest, tag="look-at-tasks", kw_only=True):
    """A request to look at the writable layers and anonymous volumes of running tasks now, and to report their statuses."""

    tasks: tuple[TaskId, ...]


class TaskFinding(Record):
    """The fields of a `TaskStatus` that a look changes."""

    task: TaskId
    data: tuple[DataMount, ...] = ()
    outside_data: tuple[DataFolder, ...] = ()
    has_other_files: bool = False


class LookReport(QueryResponse, tag="tasks-looked-at", kw_only=True):
    """The findings in the tasks' statuses after the look. The statuses are reported as usual, and may arrive later."""

    findings: tuple[TaskFinding, ...] = ()
