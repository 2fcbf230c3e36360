"""The ways in which the owner of one server meets each kind of problem, and gets rid of it by its hint."""

from tests.explore.hints.stories import data, jobs, routes, services, sources
from tests.explore.hints.stories.story import STORIES

__all__ = ["STORIES", "data", "jobs", "routes", "services", "sources"]
