"""One example of every record that is stored or sent, with a value in each field: its bytes, and what they say by name.

`record.py` has a release write them; the test has the present code read them.
"""

from __future__ import annotations

import base64
import itertools
import json
from collections.abc import Iterator
from typing import Any

from msgspec import Struct, inspect, msgpack, structs, to_builtins

from tests.released.offer_records import FILES, WIRES, at


def written_samples() -> dict[str, Any]:
    """By what is stored or sent: the bytes of each example (there are several where it may be one of several records), and what
    it says."""
    return {
        what: [
            {"bytes": base64.b64encode(msgpack.encode(sample)).decode(), "says": named(sample)} for sample in _samples(where)
        ]
        for what, where in (FILES | WIRES).items()
    }


def read_sample(what: str, data: str) -> Any:
    """What the present code reads in the bytes, by name. Raises msgspec.DecodeError."""
    return named(msgpack.decode(base64.b64decode(data), type=at((FILES | WIRES)[what])))


def named(value: Any) -> Any:
    """A record as a mapping of its fields, and so for all in it."""
    if isinstance(value, Struct):
        return {field.name: named(getattr(value, field.name)) for field in structs.fields(value)}
    if isinstance(value, tuple) and hasattr(value, "_asdict"):
        return {name: named(one) for name, one in value._asdict().items()}
    if isinstance(value, dict):
        return {key: named(one) for key, one in value.items()}
    if isinstance(value, tuple | list):
        return [named(one) for one in value]
    return to_builtins(value)


def _samples(where: str) -> Iterator[Any]:
    kind, numbers = inspect.type_info(at(where)), itertools.count(1)
    for one in kind.types if isinstance(kind, inspect.UnionType) else (kind,):
        yield _filled(one, "", numbers)


def _filled(kind: inspect.Type, name: str, numbers: Iterator[int]) -> Any:
    """A value of that type that is no default: names and numbers that don't come twice."""
    match kind:
        case inspect.StructType(cls, fields) | inspect.NamedTupleType(cls, fields):
            return cls(**{field.name: _filled(field.type, field.name, numbers) for field in fields})
        case inspect.Metadata(inner):
            return _filled(inner, name, numbers)
        case inspect.EnumType(cls):
            return list(cls)[-1]
        case inspect.UnionType(types):
            return _filled(next(one for one in types if not isinstance(one, inspect.NoneType)), name, numbers)
        case inspect.VarTupleType(inspect.UnionType(types)):
            return tuple(_filled(one, name, numbers) for one in types)
        case inspect.VarTupleType(item):
            return (_filled(item, name, numbers), _filled(item, name, numbers))
        case inspect.TupleType(items):
            return tuple(_filled(one, name, numbers) for one in items)
        case inspect.DictType(key, value):
            return {_filled(key, name, numbers): _filled(value, name, numbers)}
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
    raise TypeError(f"no example for {name}: {kind}")


if __name__ == "__main__":
    print(json.dumps(written_samples(), indent=1))
