"""Handlers for a commit's deployment, the names of a stack's variables and the labels of built images."""

from __future__ import annotations

from collections.abc import Callable

from stackd.api.control import applications as api
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.api.views import ProblemView
from stackd.base.errors import NotFound
from stackd.engine.state.view import View
from stackd.manager.images.commits import image_labels
from stackd.manager.views.applications.deployments import find_deployment
from stackd.manager.views.applications.variables import variable_names
from stackd.manager.views.contained import ContainedViews
from stackd.manager.views.problem_list import current_problems


class ApplicationHandlers:
    def __init__(self, view: Callable[[], View], show: Callable[[], ContainedViews]) -> None:
        self._view = view
        self._show = show

    def _find_problems(self) -> tuple[ProblemView, ...]:
        show = self._show()
        return current_problems(show, show.conditions())

    @handles(api.DEPLOYMENT)
    async def deployment(self, request: api.DeploymentRequest, caller: Caller) -> api.Deployment:
        view = self._view()
        return find_deployment(view, request, caller.limit, view.now, self._find_problems)

    @handles(api.VARIABLES)
    async def variables(self, request: api.VariablesRequest, caller: Caller) -> api.VariableNames:
        view = self._view()
        if (stack := view.stacks.get(request.stack)) is None:
            raise NotFound(
                "stack.unknown", f'no stack named "{request.stack}"', hint="run `stackd stack ls` to list the stacks"
            )
        return variable_names(view, stack)

    @handles(api.IMAGE_LABELS)
    async def labels(self, request: Empty, caller: Caller) -> api.ImageLabels:
        items: list[api.ImageLabelView] = []
        for stack, labels in image_labels(self._view()).items():
            items += (api.ImageLabelView(stack=stack, image=image, label=label) for image, label in labels.items())
        return api.ImageLabels(items=tuple(items))
