"""Typed objects of Docker's API, and the conversions that follow from the declarations of their fields.

An empty value means the same as an absent one, and Docker omits it. A field's default declares the exceptions:

- None or UNSET: an empty value differs from an absent one, as with a pointer in Go.
- `absent(Type)`: the same for a nested object, which can be read without a test for its presence.
- `always(value)`: the field is written even if it has that value.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache
from typing import Annotated, Any, Self, cast, get_args, get_origin

import msgspec
from msgspec import NODEFAULT, UNSET

from stackd.base.records import Record, pairs
from stackd.spec.docker.body import Body


@dataclass(frozen=True)
class Stored:
    """Marks a field whose value is that of the field `name` of a stored record. The default is the field's own name."""

    name: str = ""


@dataclass(frozen=True)
class Key:
    """Marks a field whose value is that of the stack file key `name`. The default is the field's own name."""

    name: str = ""


@dataclass(frozen=True)
class Returned:
    """Marks a field for which Swarm returns `value` if a client left it empty. With UNSET, Swarm omits the field."""

    value: object


KEPT = "kept"
"""Marks a required field that is written even if it is empty."""

DROPPED = "dropped"
"""Marks a field that Swarm accepts and doesn't return."""

IGNORED = "ignored"
"""Marks a mount option that stackd returns and doesn't apply."""


class ApiObject(msgspec.Struct, frozen=True, kw_only=True, rename="pascal", omit_defaults=True):
    """An object of Docker's API. Undeclared fields are ignored."""

    @classmethod
    def of_record(cls, record: Record, /, **others: Any) -> Self:
        """Build an object whose `Stored` fields come from `record`, unless `others` sets them."""
        for name, source, field in marked_fields(cls, Stored):
            if name not in others:
                others[name] = dict(getattr(record, source)) if field.is_mapping else getattr(record, source)
        return cls(**others)

    @classmethod
    def of_document(cls, section: msgspec.Struct, /, **others: Any) -> Self:
        """Build an object whose `Key` fields come from a section of a stack file, unless `others` sets them."""
        for name, source, _ in marked_fields(cls, Key):
            if (value := getattr(section, source)) is not None:
                others.setdefault(name, value)
        return cls(**others)

    def to_record[T](self, kind: type[T], /, *parts: ApiObject, **others: Any) -> T:
        """Build a record from `others` and the `Stored` fields of this object and `parts`. Unset ones get its defaults."""
        for part in (self, *parts):
            for name, target, field in marked_fields(type(part), Stored):
                if (value := getattr(part, name)) is not None and value is not UNSET:
                    others.setdefault(target, pairs(value) if field.is_mapping else value)
        return kind(**others)

    def unless_empty(self) -> Self:
        """Return this object, or the absent one if no field is set."""
        nothing = absent(type(self))
        return nothing if self == nothing else self

    def to_json(self) -> Body:
        """Return the JSON of all fields that don't have their default."""
        body: Body = msgspec.json.decode(msgspec.json.encode(self))
        return body

    def as_sent(self) -> Body:
        """Return the JSON that the Docker CLI sends for this object."""
        return _encode(self, is_response=False)

    def as_returned(self) -> Body:
        """Return the JSON that Swarm returns after a client has sent this object."""
        return _encode(self, is_response=True)


def absent[A: ApiObject](kind: type[A]) -> A:
    """Return the one instance of `kind` that stands for a missing object. Any other empty instance is written as `{}`."""
    return cast("A", _absent(kind))


@cache
def _absent(kind: type[ApiObject]) -> ApiObject:
    return kind()


def always[T](value: T, name: str | None = None) -> T:
    """Declare a field with the default `value` that is never omitted. `name` is its JSON name, if that is irregular."""
    return msgspec.field(default_factory=lambda: value, name=name)  # `omit_defaults` doesn't apply to a custom factory


@dataclass(frozen=True, slots=True)
class Field:
    """The declaration of a field. `form` is its type, and `nested` the object type in that, as of the items of a list."""

    name: str
    json_name: str
    form: Any
    nested: type[ApiObject] | None
    is_mapping: bool
    marks: tuple[object, ...]
    default: object
    keeps_empty: bool
    returned: object


@cache
def fields_of(kind: type[ApiObject]) -> dict[str, Field]:
    """Return the fields of an object type by their JSON names in lower case."""
    found = {}
    for one in msgspec.structs.fields(kind):
        form, *marks = get_args(one.type) if get_origin(one.type) is Annotated else (one.type,)
        constant = NODEFAULT if one.default_factory in (NODEFAULT, dict) else one.default_factory()
        found[one.encode_name.lower()] = Field(
            name=one.name,
            json_name=one.encode_name,
            form=form,
            nested=_object_in(form),
            is_mapping=get_origin(form) is dict,
            marks=tuple(marks),
            default=one.default,
            keeps_empty=one.default in (None, UNSET) or KEPT in marks or (constant is not NODEFAULT and not constant),
            returned=next((mark.value for mark in marks if isinstance(mark, Returned)), constant),
        )
    return found


def _object_in(form: Any) -> type[ApiObject] | None:
    if isinstance(form, type) and issubclass(form, ApiObject):
        return form
    return next(filter(None, map(_object_in, get_args(form))), None)


@cache
def marked_fields(kind: type[ApiObject], mark: type[Stored | Key]) -> tuple[tuple[str, str, Field], ...]:
    """Return the fields that have this mark, each after its name and that of its stored field or key."""
    fields = fields_of(kind).values()
    return tuple((one.name, has.name or one.name, one) for one in fields for has in one.marks if isinstance(has, mark))


def _encode(source: ApiObject, *, is_response: bool) -> Body:
    body = {}
    for field, value in zip(fields_of(type(source)).values(), msgspec.structs.astuple(source), strict=True):
        if is_response and not value and field.returned is not NODEFAULT:
            if field.returned is not UNSET:
                body[field.json_name] = field.returned
        elif value is not field.default and (value or field.keeps_empty) and not (is_response and DROPPED in field.marks):
            is_compound = field.nested or type(value) is tuple
            body[field.json_name] = _encode_value(value, is_response=is_response) if is_compound else value
    return body


def _encode_value(value: object, *, is_response: bool) -> object:
    if isinstance(value, tuple):
        return [_encode_value(item, is_response=is_response) for item in value]
    return _encode(value, is_response=is_response) if isinstance(value, ApiObject) else value


def from_json[A: ApiObject](data: Any, kind: type[A]) -> A:
    """Convert decoded JSON as Docker does: null is absent, and names match in any case. docker-py relies on that by sending
    `replicated`. Raises msgspec.ValidationError.
    """
    return msgspec.convert(_normalize(data, kind), kind)


def _normalize(data: Any, kind: type[ApiObject] | None, *, is_mapping: bool = False) -> Any:
    if isinstance(data, list):
        return [_normalize(item, kind) for item in data]
    if not isinstance(data, dict):
        return data
    if kind is None or is_mapping:
        return {name: _normalize(value, kind) for name, value in data.items() if value is not None}
    fields = fields_of(kind)
    return {
        field.json_name: _normalize(value, field.nested, is_mapping=field.is_mapping)
        for name, value in data.items()
        if value is not None and (field := fields.get(name.lower()))
    }
