"""A view's query with its names resolved, so that it goes on meaning what it meant.

The binder tells what the names mean (`NameUses`); here they are written into the parse tree: relations with their
schemas, columns with their tables, `*` and NATURAL written out. When a table or a column is renamed later, the query
keeps the old names as aliases: `FROM new_name AS old_name(old_column, ...)`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from shardforge.errors import QueryError
from shardforge.sql.bind import NameUses, bind_statement, resolve_type_name, tree
from shardforge.sql.bind.names import UNNAMED, column_name
from shardforge.sql.bind.query.from_items import JoinItem, RangeItem
from shardforge.sql.bind.scope import RangeColumn
from shardforge.sql.catalog.descriptors import Routine, Table, View
from shardforge.sql.catalog.policies import queries_of
from shardforge.sql.catalog.snapshot import TEMPORARY_PREFIX
from shardforge.sql.catalog.typenames import hidden_schema
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.context import Ddl, Node, OutdatedError
from shardforge.sql.ddl.drop.reverse_index import Mentions
from shardforge.sql.ddl.namesakes import with_aliases
from shardforge.sql.ddl.routines.bodies import BodyStatement, source_of, statements_of
from shardforge.sql.parse import deparse_statement
from shardforge.sql.parse.statements import parse_query
from shardforge.sql.pgdata import extension_of, is_newer
from shardforge.sql.stored.printer.selects import VALUES_NAME
from shardforge.sql.types.registry import extension_type

if TYPE_CHECKING:
    from shardforge.sql.ddl.views.rules import RenamedRules


def resolve_query(ddl: Ddl, query: Node) -> tuple[Node, set[int], tree.Query]:
    """(the query with names resolved, oids of the relations that it names, its bound form)."""
    _check_kind(query)
    uses = NameUses()
    environment = expressions.environment(ddl).for_definition(uses)
    bound = bind_statement(query, environment)
    if ddl.ctx.access is not None:  # rights on what is in the schemas are needed when it is read
        ddl.ctx.access.check(tuple(need for need in environment.needs.listed() if need.kind == "n"))
    assert isinstance(bound, tree.Query), "a view's query is a SELECT or VALUES"
    resolver = NameResolver(ddl, uses, query)
    return resolver.visit(query), resolver.used, bound


def _check_kind(query: Node) -> None:
    """Raises: 0A000 for what a view's query must not do."""
    select = query["SelectStmt"]
    if select.get("intoClause"):
        raise QueryError("views must not contain SELECT INTO", "0A000")
    for item in select.get("withClause", {}).get("ctes", []):
        if "SelectStmt" not in item["CommonTableExpr"]["ctequery"]:
            raise QueryError("views must not contain data-modifying statements in WITH", "0A000")


def stored_text(query: Node, names: Sequence[str]) -> str:
    """The query as it is stored: its columns have these names."""
    return deparse_statement({"SelectStmt": _named(query["SelectStmt"], names)[0]})


def _named(select: Node, names: Sequence[str]) -> tuple[Node, dict[str, int]]:
    """The query with other names for its columns, and the position of each column by a name that it had before."""
    places: dict[str, int] = {}
    if "larg" in select:  # the first of a set operation's parts gives the names
        first, places = _named(select["larg"], names)
        select = {**select, "larg": first}
    elif "valuesLists" in select:
        select = _named_values(select, names)
    else:
        targets = []
        for place, (item, name) in enumerate(zip(select.get("targetList", []), names, strict=True), start=1):
            target = {key: value for key, value in item["ResTarget"].items() if key != "name"}
            implied = column_name(target["val"])
            if item["ResTarget"].get("name", implied) != name:
                places[item["ResTarget"].get("name", implied)] = place
            targets.append({"ResTarget": target if implied == name else {**target, "name": name}})
        select = {**select, "targetList": targets}
    if places and "sortClause" in select:
        select = {**select, "sortClause": [_by_place(item, places) for item in select["sortClause"]]}
    return select, places


def _by_place(item: Node, places: dict[str, int]) -> Node:
    """An ORDER BY item, by the column's position where it stood by a name that the column no longer has."""
    sort = item["SortBy"]
    fields = sort["node"].get("ColumnRef", {}).get("fields", [])
    if len(fields) != 1 or "String" not in fields[0] or fields[0]["String"]["sval"] not in places:
        return item
    place = places[fields[0]["String"]["sval"]]
    return {"SortBy": {**sort, "node": {"A_Const": {"ival": {"ival": place}}}}}


def _named_values(select: Node, names: Sequence[str]) -> Node:
    if list(names) == [f"column{number}" for number in range(1, len(names) + 1)]:
        return select
    alias = {"aliasname": VALUES_NAME, "colnames": [{"String": {"sval": name}} for name in names]}
    inner = {key: value for key, value in select.items() if key != "withClause"}
    columns = [{"ResTarget": {"val": _reference(VALUES_NAME, name)}} for name in names]
    outer = {"targetList": columns, "limitOption": "LIMIT_OPTION_DEFAULT", "op": "SETOP_NONE"}
    if "withClause" in select:
        outer["withClause"] = select["withClause"]
    return {**outer, "fromClause": [{"RangeSubselect": {"subquery": {"SelectStmt": inner}, "alias": alias}}]}


def _reference(*names: str) -> Node:
    return {"ColumnRef": {"fields": [{"String": {"sval": name}} for name in names]}}


def _field_target(row: Node, name: str) -> Node:
    """One of the columns that `(row).*` stands for."""
    steps = [*row["indirection"][:-1], {"String": {"sval": name}}]
    return {"ResTarget": {"val": {"A_Indirection": {**row, "indirection": steps}}}}


class NameResolver:
    """Writes what names mean into a parse tree, in terms of the catalog as it is when this is done."""

    def __init__(self, ddl: Ddl, uses: NameUses, query: Node) -> None:
        self._ddl = ddl
        self._uses = uses
        self._visible = Counter(_visible_names(query))
        self._using = set(_using_names(query))
        self.used: set[int] = set()
        self.former_names = set(uses.own_aliases)
        """The aliases that it has written to keep names: see `View.former_names`."""

    @staticmethod
    def plain(uses: NameUses, node: Any) -> Any:
        """A tree with qualified names for its columns, and nothing else written out."""
        if isinstance(node, list):
            return [NameResolver.plain(uses, item) for item in node]
        if not isinstance(node, dict):
            return node
        qualified = uses.columns.get(id(node.get("ColumnRef")))
        if qualified is not None:
            return _reference(*qualified[1])
        return {key: NameResolver.plain(uses, value) for key, value in node.items()}

    def visit(self, node: Any) -> Any:
        """The tree with names as they are now."""
        if isinstance(node, list):
            return [done for item in node for done in self._item(item)]
        if not isinstance(node, dict):
            return node
        if "RangeVar" in node:
            return {"RangeVar": self._relation(node["RangeVar"])}
        if len(node) == 1 and (spelling := self._uses.spellings.get(id(*node.values()))) is not None:
            return self.visit(spelling[1])
        if id(node) in self._uses.row_functions:
            return self._row_function(node)
        if "ColumnRef" in node:
            qualified = self._uses.columns.get(id(node["ColumnRef"]))
            return self._without_schema(node) if qualified is None else _reference(*qualified[1])
        if id(node) in self._uses.collations:
            reference = self._uses.collations[id(node)][1]
            names = [{"String": {"sval": name}} for name in ("pg_catalog", reference)]
            return {**{key: self.visit(value) for key, value in node.items()}, "collname": names}
        constant = node.get("TypeCast", {}).get("arg", node).get("A_Const")
        if id(constant) in self._uses.objects:
            return self._object(constant)
        if id(node) in self._uses.moments:
            return {"sval": {"sval": self._uses.moments[id(node)][1]}}
        if "JoinExpr" in node:
            return {"JoinExpr": self._join(node["JoinExpr"])}
        if id(node) in self._uses.subquery_aliases:
            alias = {"aliasname": self._uses.subquery_aliases[id(node)]}
            return {**node, "subquery": self.visit(node["subquery"]), "alias": alias}
        if id(node) in self._uses.steps:
            return self._field(node)
        if id(node) in self._uses.functions:
            made = {key: self.visit(value) for key, value in node.items() if key != "funcname"}
            return {"funcname": self._function(node), **made}
        if id(node) in self._uses.operators:
            return self._operator(node)
        return {key: self._type(value) if key == "typeName" else self.visit(value) for key, value in node.items()}

    def _without_schema(self, node: Node) -> Node:
        """`schema.table.column` as `table.column`, where that is clear: the table may be renamed or move."""
        fields = node["ColumnRef"]["fields"]
        if len(fields) != 3 or self._visible[fields[1].get("String", {}).get("sval")] != 1:
            return node
        return {"ColumnRef": {**node["ColumnRef"], "fields": fields[1:]}}

    def _object(self, constant: Node) -> Node:
        """The name of an object of text search, as its oid."""
        _, kind, oid = self._uses.objects[id(constant)]
        type_name = {"names": [{"String": {"sval": kind}}], "typemod": -1}
        return {"TypeCast": {"arg": {"A_Const": {"sval": {"sval": str(oid)}}}, "typeName": type_name}}

    def _function(self, node: Node) -> list[Node]:
        """The name that a function has now, with its schema."""
        catalog, (_, oid) = self._ddl.catalog, self._uses.functions[id(node)]
        if is_newer(oid):
            return [{"String": {"sval": "pg_catalog"}}, node["funcname"][-1]]
        owner, routine = catalog.extensions.owner_of(oid), catalog.routines.get(oid)
        schema_id = owner.schema_id if owner is not None else 0 if routine is None else routine.routine.schema_id
        schema = catalog.schema_by_id(schema_id)
        names: list[Node] = node["funcname"][-1:] if routine is None else [{"String": {"sval": routine.routine.name}}]
        return names if schema is None else [{"String": {"sval": schema.name}}, *names]

    def _operator(self, node: Node) -> Node:
        """An operator of an extension, with the schema that this has now."""
        made = {key: self.visit(value) for key, value in node.items()}
        if made["kind"] in ("AEXPR_LIKE", "AEXPR_ILIKE"):
            made["kind"] = "AEXPR_OP"
        return {**made, "name": self._of_extension(self._uses.operators[id(node)][1], node["name"])}

    def _of_extension(self, oid: int, names: list[Node]) -> list[Node]:
        schema = hidden_schema(extension_of(oid), self._ddl.catalog, ())
        return names if schema is None else [{"String": {"sval": schema}}, names[-1]]

    def _field(self, node: Node) -> Node:
        """The selection of a field, by the name that the column has now."""
        _, relation, attnum = self._uses.steps[id(node)]
        found: Any = self._ddl.catalog.relation_by_id(relation)
        columns = found.columns if isinstance(found, Table | View) else ()
        if isinstance(found, Table):
            self.used.add(relation)
        name = next((column.name for column in columns if column.id == attnum), None)
        return node if name is None else {"String": {"sval": name}}

    def _join(self, node: Node) -> Node:
        made = {key: self.visit(value) for key, value in node.items()}
        natural = self._uses.natural.get(id(node))
        if natural is not None:
            del made["isNatural"]
            if natural[1]:
                made["usingClause"] = [{"String": {"sval": name}} for name in natural[1]]
            elif made["jointype"] != "JOIN_INNER":  # an outer join cannot be written without a condition
                made["quals"] = {"A_Const": {"boolval": {"boolval": True}}}
        if id(node) in self._uses.using_aliases:
            made["join_using_alias"] = {"aliasname": self._uses.using_aliases[id(node)]}
        if id(node) in self._uses.joins:
            made["alias"] = self._join_alias(node["alias"], self._uses.joins[id(node)][1])
        return made

    def _join_alias(self, alias: Node, join: RangeItem) -> Node:
        """The alias of a join, under which its columns keep their names when its tables gain or lose some."""
        columns, known = self._columns_now(join), {column.name for column in join.columns}
        added = [column for column in columns if isinstance(column, str)]
        if columns == list(join.columns) or ("colnames" not in alias and known.isdisjoint(added)):
            return alias
        names = []
        for column in columns:
            names.append(_free(column, known) if isinstance(column, str) else column.name)
            known.add(names[-1])
        return {**alias, "colnames": [{"String": {"sval": name}} for name in names]}

    def _columns_now(self, item: RangeItem) -> list[RangeColumn | str]:
        """The columns of a FROM item after the change. One that is new is only a name."""
        before = [column for column in item.columns if not column.hidden]
        if isinstance(item, JoinItem):
            shown = {id(column.source if item.aliased else column): column for column in before}
            inner = {id(column) for side in (item.left, item.right) for column in side.columns}
            below = [*self._columns_now(item.left), *self._columns_now(item.right)]
            kept = [c if isinstance(c, str) else shown[id(c)] for c in below if isinstance(c, str) or id(c) in shown]
            return [*(column for key, column in shown.items() if key not in inner), *kept]
        relation = self._ddl.catalog.relation_by_id(item.relation_id)
        if not isinstance(relation, Table | View):
            return list(before)
        known = {column.attnum: column for column in before}
        return [known.get(c.id, c.name) for c in relation.columns if not c.dropped and not c.hidden]

    def _item(self, item: Any) -> list[Any]:
        """An entry of a list, or those that its `*` stands for."""
        if isinstance(item, dict):
            target = item.get("ResTarget")
            value = item if target is None else target.get("val", {})
            star = self._uses.stars.get(id(value.get("ColumnRef"))) if isinstance(value, dict) else None
            if star is not None:
                columns = [_reference(*names) for names in star[1]]
                return columns if target is None else [{"ResTarget": {"val": column}} for column in columns]
            row = value.get("A_Indirection") if target is not None and isinstance(value, dict) else None
            if row is not None and id(row) in self._uses.fields:
                return [self.visit(_field_target(row, name)) for name in self._uses.fields[id(row)][1]]
        return [self.visit(item)]

    def _type(self, name: Node) -> Node:
        """A type's name, with its schema when it is an enum, a domain or a type of an extension."""
        last = name["names"][-1]["String"]["sval"]
        shipped = extension_type(last)
        if shipped is not None and not Mentions(self._ddl.catalog).has_type_named(last):
            return {**name, "names": self._of_extension(shipped.oid, name["names"])}
        written = resolve_type_name(name, expressions.environment(self._ddl))
        found = self._ddl.catalog.type_by_id(written.domain or written.oid)
        if found is None:
            return name
        schema = self._ddl.catalog.schema_by_id(found.schema_id)
        assert schema is not None, "a type's schema exists while the type does"
        return {
            **name,
            "names": [{"String": {"sval": n}} for n in (schema.name, name["names"][-1]["String"]["sval"])],
        }

    def _relation(self, node: Node) -> Node:
        use = self._uses.relations.get(id(node))
        if use is None:
            return node  # a WITH query's
        found = use[1]
        self.used.add(found.id)
        schema, name = self._ddl.catalog.qualified_name(self._ddl.catalog.relation_by_id(found.id) or found)
        if schema.startswith(TEMPORARY_PREFIX):
            schema = "pg_temp"
        made = {**node, "schemaname": schema, "relname": name}
        if isinstance(found, (Table, View)):
            return self._with_alias(made, node["relname"], name, found)
        return made

    def _row_function(self, node: Node) -> Node:
        """A function in FROM that returns the rows of a table: the query needs the table's columns."""
        tables = self._uses.row_functions[id(node)][1]
        self.used.update(table.id for table in tables)
        made = {key: self.visit(value) for key, value in node.items()}
        old, new = (column_name(one["functions"][0]["List"]["items"][0]) for one in (node, made))
        alone = len(node["functions"]) == 1 and not node.get("ordinality")
        return self._with_alias(made, old, new, tables[0]) if alone else made

    def _with_alias(self, made: Node, old_name: str, new_name: str, old: Table | View) -> Node:
        """A FROM item under the names that the query knows it and the columns of its relation by."""
        new: Any = self._ddl.catalog.relation_by_id(old.id)
        if new is None:  # others have had their turns since the query was bound
            raise OutdatedError(f'relation "{old.name}" does not exist', "42P01")
        alias = made.get("alias", {})
        given = [item["String"]["sval"] for item in alias.get("colnames", [])]
        before = [column for column in old.columns if not column.dropped and not column.hidden]
        known = {c.id: given[at] if at < len(given) else c.name for at, c in enumerate(before)}
        after = [column for column in new.columns if not column.dropped and not column.hidden]
        wanted = [known.get(column.id) or _free(column.name, {*known.values(), *self._using}) for column in after]
        while wanted and wanted[-1] == after[len(wanted) - 1].name:
            wanted.pop()
        made = {key: value for key, value in made.items() if key != "alias"}
        visible = alias.get("aliasname", old_name)
        if wanted and not given:
            self.former_names.add(f"{visible}()")
        if not alias and (wanted or visible != new_name):
            self.former_names.add(visible)
        if wanted:
            made["alias"] = {"aliasname": visible, "colnames": [{"String": {"sval": name}} for name in wanted]}
        elif "aliasname" in alias or visible != new_name:
            made["alias"] = {"aliasname": visible}
        return made


def _visible_names(node: Any) -> Iterator[str]:
    """The names of the relations in FROM, at every level of a query."""
    if isinstance(node, list):
        for item in node:
            yield from _visible_names(item)
    elif isinstance(node, dict):
        if "relname" in node:
            yield node.get("alias", {}).get("aliasname", node["relname"])
            return
        if "aliasname" in node:
            yield node["aliasname"]
        for value in node.values():
            yield from _visible_names(value)


def _using_names(node: Any) -> Iterator[str]:
    """The columns in the USING clauses of a query."""
    if isinstance(node, dict):
        yield from (item["String"]["sval"] for item in node.get("JoinExpr", {}).get("usingClause", []))
    for inner in node.values() if isinstance(node, dict) else node if isinstance(node, list) else ():
        yield from _using_names(inner)


def _free(name: str, taken: Any) -> str:
    """The name of a column that the query does not know, different from those that it knows."""
    found, number = name, 0
    while found in taken:
        number += 1
        found = f"{name}_{number}"
    return found


# ---- when what a view names is renamed -----------------------------------------------------------


def _names_places(node: Any) -> bool:
    """Whether a FROM item of the query has names for its columns, or is a join with an alias."""
    if isinstance(node, list):
        return any(map(_names_places, node))
    if not isinstance(node, dict):
        return False
    item = node.get("RangeVar") or node.get("RangeFunction", {})
    own = "colnames" in item.get("alias", {}) or "alias" in node.get("JoinExpr", {})
    return own or any(map(_names_places, node.values()))


class _OfPolicy(NamedTuple):
    """A query of a policy."""

    table: int
    policy: int
    place: str
    """The field of the policy that holds it."""
    query: Node
    uses: NameUses


class DependentViews:
    """The views, policies, routines and rules on some relations, as they are before a change of names or columns."""

    def __init__(
        self,
        views: list[tuple[View | Table, Node, NameUses]],
        policies: list[_OfPolicy],
        routines: list[tuple[Routine, list[BodyStatement]]],
        rules: RenamedRules,
    ) -> None:
        self._views = views
        self._policies = policies
        self._routines = routines
        self._rules = rules

    @classmethod
    async def of(
        cls, ddl: Ddl, *relations: int, columns: Sequence[str] | None = None, word: str | None = None, added: str = ""
    ) -> DependentViews:
        """Lock the views and learn what their names mean now.

        `word`: views whose text has it are taken, too: the name of a function, or of a schema with functions.
        `columns`: what the columns are called that are about to change, before and after; views that neither name them
        nor give names to columns by their places stay as they are.
        `added`: the name of a new column, which must not get in the way of a USING clause.
        """

        def concerns(its: View) -> bool:
            if set(relations).isdisjoint(its.depends_on) and (word is None or word not in its.query):
                return False
            if columns is None or any(name in its.query for name in columns):
                return True
            return _names_places(parse_query(its.query)) or added in _using_names(parse_query(its.query))

        mentions = Mentions(ddl.catalog)
        holders = mentions.holders(relations, word)
        found = []
        for known in holders:
            its = known.query if isinstance(known, Table) else known
            if its is None or not concerns(its):
                continue
            locked: View | Table = await ddl.lock_exclusively(known)
            view = locked.query if isinstance(locked, Table) else locked
            assert isinstance(view, View), "it has not changed its kind"
            found.append((locked, *_names_now(ddl, view)))
        policies = []
        for table in [table for table in holders if isinstance(table, Table)]:
            for policy, place in queries_of(table):
                if concerns(getattr(policy, place)):
                    await ddl.lock_exclusively(table)
                    policies.append(_OfPolicy(table.id, policy.oid, place, *_names_now(ddl, getattr(policy, place))))
        routines = []
        for routine in mentions.bodies(*relations):
            named = routine.uses is not None and not set(relations).isdisjoint(routine.uses.relations)
            if named and (columns is None or any(name in routine.source for name in columns)):
                statements = list(statements_of(routine, expressions.environment(ddl)))
                if all("SelectStmt" in statement.node for statement in statements):
                    routines.append((routine, statements))
        from shardforge.sql.ddl.views.rules import RenamedRules  # which resolves names as this does

        return cls(found, policies, routines, await RenamedRules.of(ddl, set(relations), columns))

    async def renew(self, ddl: Ddl) -> None:
        """Write their queries again where the change would alter what they mean."""
        for relation, query, uses in self._views:
            names = [column.name for column in relation.columns if not column.hidden]
            view = relation.query if isinstance(relation, Table) else relation
            assert isinstance(view, View), "a materialized view has a query"
            changed = _renewed(ddl, view, query, uses, names)
            if changed != view:
                made = msgspec.structs.replace(relation, query=changed) if isinstance(relation, Table) else changed
                await ddl.put(msgspec.structs.replace(made, version=relation.version + 1))
        for routine, statements in self._routines:
            if ddl.catalog.routines.get(routine.id) is None:
                continue  # it went with what it used
            source = source_of(routine, [_resolved(ddl, statement) for statement in statements])
            await ddl.revise(routine, source=source)
        for table_id, oid, place, query, uses in self._policies:
            table = ddl.existing_table(table_id)
            policies = tuple(
                msgspec.structs.replace(
                    policy, **{place: _renewed(ddl, getattr(policy, place), query, uses, [UNNAMED])}
                )
                if policy.oid == oid
                else policy
                for policy in table.policies
            )
            if policies != table.policies:
                await ddl.revise(table, policies=policies)
        await self._rules.renew(ddl)  # the last: they are kept in the views and tables written above


def resolved_source(ddl: Ddl, routine: Routine) -> str:
    """A body of SQL's standard means the same wherever it runs, so names in it are stored with their schemas."""
    statements = list(statements_of(routine, expressions.environment(ddl)))
    return source_of(routine, [_resolved(ddl, one) for one in statements]) if statements else routine.source


def _resolved(ddl: Ddl, statement: BodyStatement) -> str:
    resolver = NameResolver(ddl, statement.names, statement.node)
    ((kind, node),) = resolver.visit(statement.node).items()
    if "relation" in node:  # of an INSERT, UPDATE or DELETE
        target = resolver.visit({"RangeVar": statement.node[kind]["relation"]})
        node = {**node, "relation": target["RangeVar"]}
    return deparse_statement({kind: node})


def _names_now(ddl: Ddl, view: View) -> tuple[Node, NameUses]:
    """A query, and what its names mean."""
    environment = expressions.environment(ddl)
    environment = replace(environment, search_path=view.search_path or environment.search_path, text="")
    query, aliases = with_aliases(parse_query(view.query), environment)
    uses = NameUses(own_aliases=aliases)
    bind_statement(query, environment.for_definition(uses))
    return query, uses


def _renewed(ddl: Ddl, view: View, query: Node, uses: NameUses, names: Sequence[str]) -> View:
    """A view whose query, which `uses` tells the meaning of, is written for the catalog as it is now."""
    resolver = NameResolver(ddl, uses, query)
    text = stored_text(resolver.visit(query), names)
    former = tuple(sorted(resolver.former_names.union(view.former_names)))
    return msgspec.structs.replace(view, query=text, former_names=former)
