"""A webhook is served only on request, under a name that the entry nodes have, and only they may report one."""

import asyncio
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from stackd.agent.offline.saved_state import SavedState, save_state
from stackd.api.control.sources import ReportPushRequest, SetWebhookRequest
from stackd.api.rpc.method import Caller
from stackd.base.errors import Refused, StackdError
from stackd.base.records import encode
from stackd.engine.admit.inputs import PutSource, Rejected, RemoveSource, UpdateCluster, UpdateNode
from stackd.engine.state.model import ENTRY_LABEL, Source
from stackd.engine.state.values import Principal, PrincipalKind, SourceKind
from stackd.gitops.git.credentials import Credentials
from stackd.ingress.desired_state import NO_INGRESS, ServedWebhook
from stackd.manager.control.webhooks import WebhookHandlers
from stackd.manager.core.source_secrets import seal_credentials
from stackd.manager.ingress.routes import RouteTable
from stackd.manager.views.sources.webhooks import webhook_problems
from stackd.security.keys import RootKey
from stackd.spec.stack import TLS_OFF, Route
from tests.support.builders.engine import TEST_USER
from tests.support.builders.routes import NODE, RoutedCluster, routed
from tests.support.fakes.control_service import a_source

HOST = "shop.example.com"
SOURCE = Source(name="main", kind=SourceKind.GIT, location="/repo")


class Site(RoutedCluster):
    """The source `main` with a routed stack, and the source `other` without one. `ingress` is the node's last message."""

    def __init__(self):
        super().__init__()
        self.key = RootKey.generate()
        hosts = (Route(host=host, port=80) for host in (f"www.{HOST}", HOST, "a.test", "*.b.com"))
        self.deploy(web=routed(*hosts, Route(host="plain.com", port=80, tls=TLS_OFF)))
        stack = self.view.stacks.get("shop")
        self.put(SOURCE, replace(SOURCE, name="other"), replace(stack, owner=replace(stack.owner, source="main")))
        self.table = RouteTable(self.view, self.key.open_blob)
        self.ingress = NO_INGRESS
        self.polls = []
        self.handlers = WebhookHandlers(self, self.key, SimpleNamespace(sync_now=self._poll), lambda: (a_source(),))

    def submit(self, given):
        seen = len(self.cluster.history)
        if isinstance(reply := self.cluster.submit(given), Rejected):
            raise Refused(reply.code, reply.message, hint=reply.hint)
        for changed in filter(None, map(self.table.notice, self.cluster.history[seen:])):
            (self.ingress,) = self.table.messages(NODE, changed)

    async def execute(self, given):
        self.submit(given)

    async def _poll(self, source, **options):
        assert not any(options.values())
        self.polls.append(source)

    def webhook(self, source="main", **options):
        return asyncio.run(self.handlers.set_webhook(SetWebhookRequest(source=source, **options), Caller(principal=TEST_USER)))

    def report_push(self, node, source):
        caller = Caller(principal=Principal(kind=PrincipalKind.NODE, name=node))
        return asyncio.run(self.handlers.report_push(ReportPushRequest(source=source), caller))


def test_webhook_gets_the_public_name_and_keeps_its_secret_until_it_is_rotated():
    site = Site()
    first = site.webhook()
    assert first.url == f"https://{HOST}/.stackd/hooks/main"
    assert "no certificate yet" in first.warnings[0]
    assert site.view.sources.get("main").configuration == SOURCE, "it is no drift, and restarts no poller"
    site.submit(PutSource(source=replace(SOURCE, ref="next"), principal=TEST_USER, with_credentials=True))
    assert site.webhook() == first
    assert site.ingress.webhooks == (ServedWebhook(source="main", host=HOST, secret=first.secret),)
    assert site.webhook(host="A.test").secret == first.secret
    second = site.webhook(rotate=True)
    assert second.secret != first.secret
    assert site.ingress.webhooks == (ServedWebhook(source="main", host="a.test", secret=second.secret),)


def test_webhook_ends_on_request_and_with_its_source():
    site = Site()
    site.webhook()
    site.webhook(remove=True)
    assert not site.ingress.webhooks
    site.webhook()
    site.submit(RemoveSource(name="main", principal=TEST_USER))
    assert not site.ingress.webhooks


def test_secret_in_the_credentials_serves_nothing_by_itself_and_is_never_shown():
    site = Site()
    credentials = seal_credentials(Credentials(hook="mine"), "main", site.key)
    site.submit(PutSource(source=replace(SOURCE, credentials=credentials), principal=TEST_USER, with_credentials=True))
    assert not site.ingress.webhooks
    assert site.webhook().secret == ""
    assert site.ingress.webhooks[0].secret == "mine"
    with pytest.raises(Refused, match="cannot rotate"):
        site.webhook(rotate=True)


def test_secret_is_neither_stored_nor_logged_in_the_clear(tmp_path):
    site = Site()
    secret = site.webhook().secret
    save_state(tmp_path / "state", SavedState(ingress=site.ingress))
    assert secret.encode() not in (tmp_path / "state").read_bytes() + encode(site.view.sources.get("main"))
    assert secret not in repr(site.ingress)


@pytest.mark.parametrize(("source", "host"), [("main", "plain.com"), ("main", "*.b.com"), ("main", "a b\n"), ("other", "")])
def test_name_without_https_is_refused_with_a_hint_that_works(source, host):
    site = Site()
    with pytest.raises(Refused) as refused:
        site.webhook(source, host=host)
    assert not site.ingress.webhooks
    assert site.webhook(source, host=refused.value.hint.split()[-1].strip("`")).url


def test_webhook_is_refused_without_an_entry_node():
    site = Site()
    site.submit(UpdateNode(id=NODE, labels=((ENTRY_LABEL, "off"),), principal=TEST_USER))
    with pytest.raises(Refused, match="no entry node"):
        site.webhook()


def test_webhook_that_loses_its_name_is_reported_until_the_command_is_repeated():
    site = Site()
    site.submit(UpdateCluster(principal=TEST_USER, dashboard="ui.test"))
    site.webhook("other")
    site.submit(UpdateCluster(principal=TEST_USER, dashboard="new.test"))
    (problem,) = webhook_problems(site.view)
    assert "ui.test" in problem.why
    assert site.webhook("other").url == "https://new.test/.stackd/hooks/other"
    assert not list(webhook_problems(site.view))


def test_only_an_entry_node_causes_a_poll_and_only_of_a_source_with_a_webhook():
    site = Site()
    site.cluster.join(2)
    site.webhook()
    for node, source in (("node2", "main"), (NODE, "other"), (NODE, "")):
        with pytest.raises(StackdError):
            site.report_push(node, source)
    site.report_push(NODE, "main")
    assert site.polls == ["main"]
