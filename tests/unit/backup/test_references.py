"""Every oid in a descriptor is declared, so that no restore or copy of a database can forget one."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, get_args

import msgspec
from msgspec import inspect
from msgspec.structs import replace

from shardforge.sql.catalog.descriptors import Column, Policy, Routine, Table, View
from shardforge.sql.catalog.kinds import Descriptor
from shardforge.sql.catalog.table_parts import Sharding
from shardforge.sql.stored.references import FIELDS, Kind, Reference, pruned, references, rewritten

WITHOUT_OIDS = {
    "Aggregate": "initial",
    "Binding": "sort written details value",
    "Bindings": "routine",
    "BoundRow": "columns",
    "Cast": "context method comment",
    "Check": "name",
    "Collation": "name provider locale ctype encoding library order version comment",
    "Column": "id name typmod identity missing not_null_constraint semantics",
    "ColumnStorage": "mode compression",
    "CompositeType": "name version comment column_comments implied_comments",
    "Database": "name comment ctype collate provider locale text_order connection_limit revision version_changes"
    " letters",
    "DefaultPrivileges": "kind",
    "Descent": "parents",
    "Domain": "name typmod version comment extension implied_comments",
    "Enum": "name version comment implied_comments",
    "EnumLabel": "name",
    "EventTrigger": "name event tags enabled version comment",
    "ExtendedStatistics": "name columns kinds target version comment",
    "Extension": "name version comment requires no_relocate",
    "FamilyMember": "kind number",
    "ForeignKey": "name columns target_columns on_delete on_update delete_columns",
    "Grant": "rights options",
    "Index": "name state include method options comment computed_by semantics",
    "IndexColumn": "column_id operator_class class_options sort_keys order digest key_revision",
    "Inheritance": "columns",
    "InitialPrivileges": "column",
    "Membership": "grantor",
    "NotNull": "name",
    "Operator": "name comment",
    "OperatorClass": "name method version comment",
    "OperatorFamily": "name method version comment",
    "Parameter": "name mode",
    "PartitionBound": "text keys lower upper modulus remainder",
    "PartitionColumn": "column_id operator_class order digest key_revision",
    "Partitioning": "strategy semantics",
    "Policy": "name command comment",
    "Publication": "name actions version comment",
    "PublishedTable": "columns condition_columns",
    "RangeType": "name multirange operator_class version comment implied_comments",
    "Role": "name verifier connection_limit settings comment valid_until",
    "Routine": "name language kind volatility parallel settings library version comment",
    "Rule": "name event enabled comment system_columns",
    "Schema": "name comment temporary_session temporary_start default_shard_key",
    "SearchConfiguration": "name version comment",
    "SearchDictionary": "name template options files version comment",
    "SearchMapping": "token",
    "Semantics": "revision postgresql_version version_changes",
    "Sequence": "name type_oid start increment minimum maximum cache version comment temporary_session",
    "Sharding": "kind shard_key",
    "Subscription": "name connection shown_connection publications slot synchronous_commit skip version comment",
    "Table": "letters name sharding version comment column_comments temporary_session epoch options constraint_comments"
    " on_commit replica_identity truncated_epoch written_epoch text_order implied_comments column_storage",
    "Trigger": "name timing events columns arguments enabled old_table new_table comment constraint_comment",
    "View": "name version search_path comment column_comments temporary_session options check_option extension"
    " former_names implied_comments",
}
"""The fields that name no object of a user, neither by a number nor in stored text. Flags and floats need no entry."""


def types_in(info: Any) -> Iterator[Any]:
    """The types in the type of a field, below its unions and collections."""
    if isinstance(info, inspect.UnionType | inspect.TupleType | inspect.CollectionType | inspect.DictType):
        inner = [getattr(info, name) for name in ("item_type", "key_type", "value_type") if hasattr(info, name)]
        for one in (*inner, *getattr(info, "types", ()), *getattr(info, "item_types", ())):
            yield from types_in(one)
    else:
        yield info


def mistakes(roots: tuple[type, ...], declared: Mapping[type, Mapping[str, object]]) -> set[str]:
    """The fields of these types and of their parts that are declared twice or not at all, or are only declared."""
    wrong, seen, waiting = set(), set(), [inspect.type_info(root) for root in roots]
    for info in waiting:
        if info.cls in seen:
            continue
        seen.add(info.cls)
        name, walked = info.cls.__name__, set(declared.get(info.cls, ()))
        plain, needed = set(WITHOUT_OIDS.get(name, "").split()), set()
        for field in info.fields:
            inside = list(types_in(field.type))
            parts = [one for one in inside if isinstance(one, inspect.StructType)]
            waiting += parts
            if not all(isinstance(one, inspect.BoolType | inspect.FloatType | inspect.NoneType) for one in inside):
                needed.add(field.name)
            if field.name not in walked and any(one.cls in declared for one in parts):
                wrong.add(f"{name}.{field.name}")
        wrong |= {f"{name}.{field}" for field in (needed ^ (walked | plain)) | (walked & plain)}
    return wrong


def test_every_field_of_a_descriptor_is_declared_or_known_to_hold_no_oid() -> None:
    assert not mistakes(get_args(Descriptor), FIELDS), (
        "A copy gets new oids. Declare the field in sql/stored/references.py, or list it in WITHOUT_OIDS."
    )


def test_a_new_field_is_noticed_however_deep_it_is() -> None:
    part = msgspec.defstruct("NotNull", [("name", str), ("flag", bool), ("twins", dict[str, tuple[int, ...]])])
    root = msgspec.defstruct("Descent", [("parents", tuple[part | None, ...])])
    assert mistakes((root,), {}) == {"NotNull.twins"}
    assert mistakes((root,), {part: {"twins": None}}) == {"Descent.parents"}, "no walk would reach the part"


ENUM, DOMAIN, COMPOSITE = (1 << 30) + 40_000, (1 << 29) + 40_002, (1 << 28) + 40_004


def test_each_spelling_of_an_oid_in_stored_text_is_found_and_replaced() -> None:
    def text(step: int) -> str:
        return (
            f"pg_catalog.routine_{20_000 + step}_{ENUM + 1 + step}(nextval('{20_001 + step}'::regclass), '20009',"
            f' x COLLATE pg_catalog."{20_002 + step}:d:de", y::pg_catalog.domain_{DOMAIN + step}_23,'
            f' (z)."pg_catalog.field_{COMPOSITE + step}_1_25_-1")'
        )

    column = Column(1, "c", 25, generated=text(0))
    assert {oid for _, oid in references(column)} == {23, 25, 20_000, 20_001, 20_002, ENUM, DOMAIN, COMPOSITE}
    moved, _ = rewritten(column, lambda reference: reference.oid + 10 * (reference.oid > 100))
    assert moved.generated == text(10)


def test_only_a_standard_body_is_stored_text() -> None:
    routine = Routine(20_000, "f", 2200, "sql", "SELECT to_tsvector('20001'::regconfig, '')")
    assert Reference(Kind.USE, 20_001) not in references(routine)
    assert Reference(Kind.USE, 20_001) in references(replace(routine, standard_body=True))


def test_a_policy_never_applies_to_more_roles_or_rows_for_what_it_has_lost() -> None:
    query = View(0, "", 0, "SELECT 1", (), depends_on=(20_009,))
    policies = (
        Policy(20_001, "one", roles=(20_009,)),
        Policy(20_002, "two", roles=(20_008, 20_009)),
        Policy(20_003, "reads", using=query),
    )
    table = Table(20_000, "t", 2200, (), (), Sharding("hash"), (), policies=policies)
    left, _ = pruned(table, lambda reference: reference.oid != 20_009)
    assert left.policies == (Policy(20_002, "two", roles=(20_008,)),)
