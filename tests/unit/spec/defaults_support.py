"""Helpers that `test_defaults.py` shares with other tests."""

from __future__ import annotations

from tests.support.builders.spec import load, service_file


def web(settings="", rest=""):
    return next(one for one in load(service_file(settings, "#\n" + rest)).spec.services if one.name == "web")


def updates(service):
    return service.settings.update.order, service.settings.rollback.order, service.settings.update.failure_action
