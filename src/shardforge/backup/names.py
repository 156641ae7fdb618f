"""Looks up and assigns names in the target database for the objects of a backup. PURE."""

from __future__ import annotations

import re
from collections.abc import Mapping
from itertools import count
from typing import Final

from shardforge.sql.catalog.descriptors import Role, Routine, Schema, Sequence, Table, UserType, View
from shardforge.sql.catalog.extensions import Extension
from shardforge.sql.catalog.kinds import Relation, kind_name
from shardforge.sql.catalog.named_objects import NamedObject, method_of
from shardforge.sql.catalog.routines import signature
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.stored.chosen_names import NAME_MAX

InSchema = Table | View | Sequence | UserType | Extension | Routine | NamedObject
Object = InSchema | Schema

_QUOTED: Final = r'"(?:[^"]|"")+"'
_QUALIFIED: Final = re.compile(rf'(?:({_QUOTED}|[^".]+)\.)?({_QUOTED}|[^".]+)')


def described(found: Object) -> str:
    """Describe an object for use in a notice."""
    return f'{kind_name(found)} "{found.name}"'


def password_notices(existing: Role, restored: Role) -> list[str]:
    """Return a notice if the restore changes a role's password."""
    outcome = "removed: the backup has none" if restored.verifier is None else "replaced by that of the backup"
    return [] if existing.verifier == restored.verifier else [f'the password of role "{existing.name}" is {outcome}']


def unquoted(name: str) -> str:
    """Strip the double quotes from a name, if it has them. Names are case-sensitive with or without quotes."""
    return name[1:-1].replace('""', '"') if re.fullmatch(_QUOTED, name) else name


def readings(table: str) -> list[tuple[str, str]]:
    """Return the (schema, name) pairs that [SCHEMA.]NAME may mean, in order of precedence.

    The first takes quotes literally, as earlier releases did. The second treats them as SQL quoting.
    """
    schema, _, name = table.rpartition(".")
    found = [(schema or "public", name)]
    if match := _QUALIFIED.fullmatch(table):
        found.append((unquoted(match[1] or "public"), unquoted(match[2])))
    return found


def cut(name: str, ending: str = "") -> str:
    """Append `ending` to a name, truncating the name so that the result fits into an identifier."""
    return name.encode()[: NAME_MAX - len(ending)].decode(errors="ignore") + ending


class Names:
    """The names that exist in the target database, and those that a restore has assigned."""

    def __init__(self, snapshot: CatalogSnapshot, schemas: Mapping[int, Schema]) -> None:
        """`schemas` are the backup's schemas. All method arguments use the backup's oids."""
        self._snapshot = snapshot
        self._schemas = schemas
        self._taken: set[tuple[type | None, int, str]] = set()

    def schema(self, old: int) -> Schema | None:
        """Return the existing schema with the same name as a schema in the backup."""
        found = self._schemas.get(old)
        return self._snapshot.schema_by_id(old) if found is None else self._snapshot.schema_by_name(found.name)

    def living(self, like: InSchema, name: str) -> Relation | InSchema | None:
        """Return the existing object that would conflict with `like` under this name.

        The parameter types of a routine must already be mapped to the oids of the target database.
        """
        snapshot, schema = self._snapshot, self.schema(like.schema_id)
        if schema is None:
            return None
        if isinstance(like, Routine):
            others = (known.routine for known in snapshot.routines.named(name) if known.routine.schema_id == schema.id)
            arguments = signature(like).removeprefix(like.name)
            return next((other for other in others if signature(other) == name + arguments), None)
        if isinstance(like, NamedObject):
            return snapshot.objects.named(type(like), schema.id, name, method_of(like))
        return snapshot.relation_in(schema, name) or snapshot.type_in(schema, name)

    def is_free(self, like: InSchema, name: str) -> bool:
        """Whether the name is available for an object with the kind and schema of `like`."""
        return _key(like, name) not in self._taken and self.living(like, name) is None

    def take(self, like: InSchema, wanted: str) -> str:
        """Assign the wanted name, or that name with the lowest numeric suffix that makes it available."""
        names = (cut(wanted, str(number or "")) for number in count())
        name = next(name for name in names if self.is_free(like, name))
        self._taken.add(_key(like, name))
        return name


def _key(like: InSchema, name: str) -> tuple[type | None, int, str]:
    """Return the key under which a name must be unique. Relations and types share a namespace; other kinds do not."""
    if isinstance(like, Routine):
        return Routine, like.schema_id, name + signature(like).removeprefix(like.name)
    return type(like) if isinstance(like, NamedObject) else None, like.schema_id, name
