"""Tests of the wire encoding of messages and errors."""

from __future__ import annotations

import msgspec
import pytest

from stackd.api.control.service import ApplyRequest, ListRequest
from stackd.api.rpc import codec
from stackd.api.rpc.codec import Failure
from stackd.api.rpc.method import Caller
from stackd.base.errors import NotFound, Position, Problem, Refused, SpecErrors, StackdError, Unavailable
from stackd.base.records import decoder, encode
from stackd.engine.state.values import Principal, PrincipalKind, Role
from stackd.spec.stack import ContainerSpec, ServiceSpec, StackSpec, TaskSpec


def test_apply_request_round_trips_through_the_codec() -> None:
    service = ServiceSpec(name="web", task=TaskSpec(container=ContainerSpec(image="i", env=("A=1",))))
    request = ApplyRequest(stacks=(StackSpec(name="shop", services=(service,)),), files=("shop.yaml",))
    assert codec.decode(codec.encode(request), ApplyRequest) == request


def test_decode_ignores_unknown_fields_and_defaults_missing_ones() -> None:
    wire = codec.encode({"stack": "shop", "added_later": 1})
    assert codec.decode(wire, ListRequest) == ListRequest(stack="shop")


def test_encoding_of_an_rpc_callers_identity_is_compatible_with_the_first_release() -> None:
    principal = Principal(kind=PrincipalKind.CERTIFICATE, name="ann")
    now = Caller(principal=principal, node_role=Role.WORKER, address="10.0.0.1", carried=True)
    first = msgspec.defstruct("Caller", [("principal", Principal)], array_like=True)
    assert decoder(first).decode(encode(now)).principal == principal
    assert decoder(Caller).decode(encode(first(principal))) == Caller(principal=principal)


@pytest.mark.parametrize("wire", [b"", b"\xc1", b"\x81\xa5stack\xa1\xff", codec.encode([1]), codec.encode({"stack": 1})])
def test_decode_rejects_malformed_messages(wire: bytes) -> None:
    with pytest.raises(StackdError) as caught:
        codec.decode(wire, ListRequest)
    assert caught.value.code == "api.message.malformed"


@pytest.mark.parametrize("kind", [StackdError, Refused, NotFound, Unavailable])
def test_error_keeps_its_class_across_the_wire(kind: type[StackdError]) -> None:
    error = codec.error_of(codec.failure_of(kind("deploy.owned", "it is owned", hint="edit the file")))
    assert type(error) is kind
    assert (error.code, error.message, error.hint) == ("deploy.owned", "it is owned", "edit the file")


def test_error_keeps_its_file_position_across_the_wire() -> None:
    problem = Problem("spec.key.unknown", "unknown key", position=Position("shop.yaml", 6, 7, text="replcas: 3"))
    error = codec.error_of(codec.failure_of(SpecErrors([problem])))
    assert str(error) == "shop.yaml:6:7: error[spec.key.unknown]: unknown key"


def test_remote_error_of_an_unknown_kind_is_decoded_as_a_plain_stackd_error() -> None:
    error = codec.error_of(Failure(kind="postponed", code="x.y", message="later"))
    assert type(error) is StackdError
    assert error.code == "x.y"


def test_long_error_message_is_truncated_to_fit_metadata_and_keeps_its_end() -> None:
    failure = codec.failure_of(StackdError("x.y", "m" * 100_000 + ": address already in use", hint="h" * 100_000))
    assert len(codec.encode(failure)) < 8192
    assert failure.message.endswith(": address already in use")
