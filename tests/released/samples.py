"""Samples of every stored or transmitted record, with all fields set, both encoded and as values by field name.

`record.py` encodes them with a release, and the compatibility test decodes them with the current code.
"""

from __future__ import annotations

import base64
import itertools
import json
from collections.abc import Iterator
from typing import Any

from msgspec import Struct, inspect, msgpack, structs, to_builtins

from tests.released.offer_records import FILES, WIRES, import_object


def written_samples() -> dict[str, Any]:
    """Return the encoded bytes and field values of the samples for each entry of FILES and WIRES. A union has one sample per
    member.
    """
    return {
        what: [
            {"bytes": base64.b64encode(msgpack.encode(sample)).decode(), "says": to_field_values(sample)}
            for sample in _samples(where)
        ]
        for what, where in (FILES | WIRES).items()
    }


def read_sample(what: str, data: str) -> Any:
    """Decode a sample with the current code, and return its values by field name. Raises msgspec.DecodeError."""
    return to_field_values(msgpack.decode(base64.b64decode(data), type=import_object((FILES | WIRES)[what])))


def to_field_values(value: Any) -> Any:
    """Convert a record recursively to builtin types, with a dict by field name for each record."""
    if isinstance(value, Struct):
        return {field.name: to_field_values(getattr(value, field.name)) for field in structs.fields(value)}
    if isinstance(value, tuple) and hasattr(value, "_asdict"):
        return {name: to_field_values(one) for name, one in value._asdict().items()}
    if isinstance(value, dict):
        return {key: to_field_values(one) for key, one in value.items()}
    if isinstance(value, tuple | list):
        return [to_field_values(one) for one in value]
    return to_builtins(value)


def _samples(where: str) -> Iterator[Any]:
    kind, numbers = inspect.type_info(import_object(where)), itertools.count(1)
    for one in kind.types if isinstance(kind, inspect.UnionType) else (kind,):
        yield _sample_value(one, "", numbers)


def _sample_value(kind: inspect.Type, name: str, numbers: Iterator[int]) -> Any:
    """Return a non-default value of the given type. Every string and number in it is unique."""
    match kind:
        case inspect.StructType(cls, fields) | inspect.NamedTupleType(cls, fields):
            return cls(**{field.name: _sample_value(field.type, field.name, numbers) for field in fields})
        case inspect.Metadata(inner):
            return _sample_value(inner, name, numbers)
        case inspect.EnumType(cls):
            return list(cls)[-1]
        case inspect.UnionType(types):
            return _sample_value(next(one for one in types if not isinstance(one, inspect.NoneType)), name, numbers)
        case inspect.VarTupleType(inspect.UnionType(types)):
            return tuple(_sample_value(one, name, numbers) for one in types)
        case inspect.VarTupleType(item):
            return (_sample_value(item, name, numbers), _sample_value(item, name, numbers))
        case inspect.TupleType(items):
            return tuple(_sample_value(one, name, numbers) for one in items)
        case inspect.DictType(key, value):
            return {_sample_value(key, name, numbers): _sample_value(value, name, numbers)}
        case inspect.StrType():
            return f"{name} {next(numbers)}"
        case inspect.BytesType():
            return f"{name} {next(numbers)}".encode()
        case inspect.IntType():
            return next(numbers)
        case inspect.FloatType():
            return next(numbers) + 0.5
        case inspect.BoolType():
            return True
    raise TypeError(f"cannot generate a sample for {name}: {kind}")


if __name__ == "__main__":
    print(json.dumps(written_samples(), indent=1))
