"""Tests of webhook signature verification, using the examples from the git hosts' documentation."""

from __future__ import annotations

import pytest

from stackd.gitops.sources.webhooks import WebhookSignature

SECRET, BODY = "It's a Secret to Everybody", b"Hello, World!"
DIGEST = "757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17"
"""The example signature from GitHub's page on validating webhook deliveries."""


def is_valid(headers: dict[str, str], secret: str = SECRET, body: bytes = BODY) -> bool:
    signature = WebhookSignature(secret, headers)
    for start in range(0, len(body), 5):
        signature.update(body[start : start + 5])
    return signature.is_valid()


@pytest.mark.parametrize(
    "headers",
    [
        {"x-hub-signature-256": f"sha256={DIGEST}"},
        {"x-gitea-signature": DIGEST},
        {"x-forgejo-signature": DIGEST, "x-gitea-signature": DIGEST, "x-hub-signature-256": f"sha256={DIGEST}"},
        {"x-gitlab-token": SECRET},
    ],
)
def test_webhook_signature_is_verified_for_each_git_host_header(headers: dict[str, str]) -> None:
    assert is_valid(headers)
    assert not is_valid(headers, secret="another")
    assert not is_valid(headers, secret="")
    wrong = {name: value[:-1] + "0" for name, value in headers.items()}
    assert not is_valid(wrong)


def test_webhook_is_rejected_if_the_body_changed_or_the_first_signature_header_is_wrong() -> None:
    assert not is_valid({"x-hub-signature-256": f"sha256={DIGEST}"}, body=b"Hello, World?")
    assert not is_valid({"x-hub-signature-256": DIGEST})
    assert not is_valid({"x-hub-signature-256": "sha256=0", "x-gitlab-token": SECRET})
    assert not is_valid({"x-gitlab-token": "\xe9"})
    assert not is_valid({})
    assert not is_valid({"x-gitlab-token": ""}, secret="")


def test_gitlab_signing_token_verifies_the_id_the_timestamp_and_the_body() -> None:
    """The values are the test vector of the Standard Webhooks libraries."""
    token, body = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw", b'{"test": 2432232314}'
    headers = {
        "webhook-id": "msg_p5jXN8AQM9LWM0D4loKWxJek",
        "webhook-timestamp": "1614265330",
        "webhook-signature": "v1,b2xkZXI= v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=",
    }
    assert is_valid(headers, token, body)
    assert not is_valid(headers, token, b"{}")
    assert not is_valid(headers | {"webhook-timestamp": "1614265331"}, token, body)
    assert not is_valid(headers, SECRET, body)
    assert is_valid(headers | {"x-gitlab-token": SECRET}, SECRET, body), "GitLab sends both headers if both fields are set"
