"""Guarantee 11 for page views: a replica serves pages of one build, and every task that serves a page leads to its assets.

The builds are those of the processes that the proxies choose once each has answered, given what the leader has told them.
"""

from itertools import combinations

from stackd.ingress.versions import first_choices, second_choices, spare_choices
from tests.explore.checks.check import Check


class Pages(Check):
    guarantee = 11

    @staticmethod
    def applies_to(shape):
        return shape.has_route

    def routes_changed(self):
        processes = {task: process for task, (process, _) in self.world.backends().items()}
        if len({process.build for process in processes.values()}) > 1:
            for route in self.world.told_routes():
                self._check_switch(route.servers, processes)
                self._check_assets(route.servers, processes)

    def _check_switch(self, tasks, processes):
        chosen = [choice.task for choice in first_choices(tasks)] or tasks
        for pair in combinations(chosen, 2):
            first, second = (processes[task.task] for task in pair)
            if first.slot == second.slot and first.build != second.build:
                may_share = self.exempt(
                    any(task.is_canary or task.is_failing or self._record(task).failures for task in pair),
                    "Both tasks get traffic if the new task is a canary (on trial), is unhealthy, was started after a crash",
                    "specification/routes.md",
                )
                self.require(may_share, "a replica serves pages of two versions", first, second)

    def _record(self, backend):
        return self.world.routed_view.tasks.get(backend.task)

    def _check_assets(self, tasks, processes):
        partners = second_choices(tasks)
        healthy = self.exempt(
            {processes[task.task].build for task in tasks if not task.is_failing},
            "a healthy task of the other version",
            "specification/routes.md",
        )
        versions = {self._record(task).spec for task in tasks}
        has_three = self.exempt(len(versions) > 2, "all but the newest count as one", "specification/routes.md")
        for task in tasks:
            asked = {processes[tried.task].build for tried in (task, partners.get(task, task))}
            self.require(has_three or healthy <= asked, "a page may miss its assets", processes[task.task])
        if not has_three:
            self._check_assets_after_node_loss(tasks, processes)

    def _check_assets_after_node_loss(self, tasks, processes):
        """Check that a build's assets are found if any node dies now, before a leader can change the routes."""
        spares = spare_choices(tasks)
        for task, partner in second_choices(tasks).items():
            lost = processes[partner.task]
            survivors = {other: processes[other.task].build for other in tasks if processes[other.task].node != lost.node}
            has_files = any(build == lost.build and not other.is_failing for other, build in survivors.items())
            if task in survivors and has_files:
                asked = {survivors[task], survivors.get(spares.get(partner))}
                self.require(lost.build in asked, "a page may miss its assets if a node dies", lost)
