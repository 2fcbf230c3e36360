"""Helpers that `test_labels.py` shares with other tests."""

from __future__ import annotations

from stackd.spec.routing.rules import Rules

WEB = "~routers.web.rule=Host(`a.test`)\n~services.web.loadbalancer.server.port=80\n"
OFFICE = "~middlewares.office.ipallowlist.sourcerange=10.0.0.0/8\n"
ALLOW = Rules(allow=(("10.0.0.0/8",),))
