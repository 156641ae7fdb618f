"""Lists the parse tree fields that are implemented. `clauses` rejects a statement with any other field. PURE.

To support a clause, write the code that reads its field, and add the field here. A test runs statements over trees that
record each access, and compares the accesses with this table. The syntax of an entry:

    name            a value, a node wrapped with its type name, or a list of such nodes
    name:Type       an unwrapped node of this type
    name=A_(B|C)    either A_B or A_C. An enum without such a list is looked up in a table that rejects unknown values

Constraints are listed by kind, because each kind has its own fields.

Source: libpg_query 18, pg_query.proto.
"""

from __future__ import annotations

from typing import Final

_BEHAVIOR: Final = "behavior=DROP_(RESTRICT|CASCADE)"
_DIRECTION: Final = "SORTBY_(DEFAULT|ASC|DESC|USING)"
_NULLS: Final = "SORTBY_NULLS_(DEFAULT|FIRST|LAST)"
_OVERRIDE: Final = "override=OVERRIDING_(NOT_SET|USER_VALUE|SYSTEM_VALUE)"
_ON_COMMIT: Final = "ONCOMMIT_(NOOP|PRESERVE_ROWS|DELETE_ROWS|DROP)"
_XML_OPTION: Final = "xmloption=XMLOPTION_(DOCUMENT|CONTENT)"
_CHANGE: Final = "relation:RangeVar withClause:WithClause"
_KEY: Final = "conname keys including options indexname deferrable initdeferred"

_EXPRESSIONS: Final = {
    "A_ArrayExpr": "elements",
    "A_Const": "ival:Integer fval:Float boolval:Boolean sval:String bsval:BitString isnull",
    "A_Expr": "name lexpr rexpr kind=AEXPR_(OP|OP_ANY|OP_ALL|DISTINCT|NOT_DISTINCT|NULLIF|IN|LIKE|ILIKE|SIMILAR|BETWEEN"
    "|NOT_BETWEEN|BETWEEN_SYM|NOT_BETWEEN_SYM)",
    "A_Indices": "is_slice lidx uidx",
    "A_Indirection": "arg indirection",
    "A_Star": "",
    "BitString": "bsval",
    "BoolExpr": "args boolop=(AND_EXPR|OR_EXPR|NOT_EXPR)",
    "Boolean": "boolval",
    "BooleanTest": "arg booltesttype=IS_(TRUE|NOT_TRUE|FALSE|NOT_FALSE|UNKNOWN|NOT_UNKNOWN)",
    "CaseExpr": "arg args defresult",
    "CaseWhen": "expr result",
    "CoalesceExpr": "args",
    "CollateClause": "arg collname",
    "ColumnRef": "fields",
    "CurrentOfExpr": "cursor_name",
    "Float": "fval",
    "FuncCall": "funcname args agg_order agg_filter over:WindowDef agg_within_group agg_star agg_distinct"
    " func_variadic",
    "GroupingFunc": "args",
    "Integer": "ival",
    "List": "items",
    "MinMaxExpr": "args op=IS_(GREATEST|LEAST)",
    "MultiAssignRef": "source colno ncolumns",
    "NamedArgExpr": "arg name",
    "NullTest": "arg nulltesttype=IS_(NULL|NOT_NULL)",
    "ParamRef": "number",
    "RowExpr": "args",
    "SQLValueFunction": "op typmod",
    "SetToDefault": "",
    "String": "sval",
    "SubLink": "testexpr operName subselect"
    " subLinkType=(EXISTS_SUBLINK|ALL_SUBLINK|ANY_SUBLINK|EXPR_SUBLINK|ARRAY_SUBLINK)",
    "TypeCast": "arg typeName:TypeName",
    "TypeName": "names setof pct_type typmods arrayBounds",
    "XmlExpr": f"name named_args args {_XML_OPTION}"
    " op=IS_(XMLCONCAT|XMLELEMENT|XMLFOREST|XMLPARSE|XMLPI|XMLROOT|DOCUMENT)",
    "XmlSerialize": f"expr typeName:TypeName {_XML_OPTION}",
}

_JSON_RESULT: Final = (
    "on_empty:JsonBehavior on_error:JsonBehavior wrapper=JSW_(UNSPEC|NONE|CONDITIONAL|UNCONDITIONAL)"
    " quotes=JS_QUOTES_(UNSPEC|KEEP|OMIT)"
)
_JSON: Final = {
    "JsonAggConstructor": "output:JsonOutput agg_filter agg_order over:WindowDef",
    "JsonArgument": "val:JsonValueExpr name",
    "JsonArrayAgg": "constructor:JsonAggConstructor arg:JsonValueExpr absent_on_null",
    "JsonArrayConstructor": "exprs output:JsonOutput absent_on_null",
    "JsonArrayQueryConstructor": "query output:JsonOutput format:JsonFormat",
    "JsonBehavior": "expr btype=JSON_BEHAVIOR_(NULL|ERROR|TRUE|FALSE|UNKNOWN|EMPTY_ARRAY|EMPTY_OBJECT|DEFAULT)",
    "JsonFormat": "format_type=JS_FORMAT_(DEFAULT|JSON) encoding=JS_ENC_(DEFAULT|UTF8|UTF16|UTF32)",
    "JsonFuncExpr": f"context_item:JsonValueExpr pathspec passing output:JsonOutput {_JSON_RESULT}"
    " op=JSON_(EXISTS_OP|QUERY_OP|VALUE_OP)",
    "JsonIsPredicate": "expr unique_keys item_type=JS_TYPE_(ANY|OBJECT|ARRAY|SCALAR)",
    "JsonKeyValue": "key value:JsonValueExpr",
    "JsonObjectAgg": "constructor:JsonAggConstructor arg:JsonKeyValue absent_on_null unique",
    "JsonObjectConstructor": "exprs output:JsonOutput absent_on_null unique",
    "JsonOutput": "typeName:TypeName returning:JsonReturning",
    "JsonReturning": "format:JsonFormat",
    "JsonTable": "context_item:JsonValueExpr pathspec:JsonTablePathSpec passing columns on_error:JsonBehavior"
    " alias:Alias",
    "JsonTableColumn": f"name typeName:TypeName pathspec:JsonTablePathSpec format:JsonFormat columns {_JSON_RESULT}"
    " coltype=JTC_(FOR_ORDINALITY|REGULAR|EXISTS|FORMATTED|NESTED)",
    "JsonTablePathSpec": "string name",
    "JsonValueExpr": "raw_expr format:JsonFormat",
}

_QUERIES: Final = {
    "Alias": "aliasname colnames",
    "CTECycleClause": "cycle_col_list cycle_mark_column cycle_mark_value cycle_mark_default cycle_path_column",
    "CTESearchClause": "search_col_list search_breadth_first search_seq_column",
    "CommonTableExpr": "ctename aliascolnames ctequery search_clause:CTESearchClause cycle_clause:CTECycleClause"
    " ctematerialized=CTEMaterialize(Default|Always|Never)",
    "DeleteStmt": f"{_CHANGE} usingClause whereClause returningClause:ReturningClause",
    "GroupingSet": "content kind=GROUPING_SET_(EMPTY|ROLLUP|CUBE|SETS)",
    "InferClause": "indexElems whereClause conname",
    "InsertStmt": f"{_CHANGE} cols selectStmt onConflictClause:OnConflictClause returningClause:ReturningClause"
    f" {_OVERRIDE}",
    "IntoClause": f"rel:RangeVar colNames accessMethod options skipData onCommit={_ON_COMMIT}",
    "JoinExpr": "isNatural larg rarg usingClause join_using_alias:Alias quals alias:Alias"
    " jointype=JOIN_(INNER|LEFT|FULL|RIGHT)",
    "LockingClause": "lockedRels strength=LCS_FOR(KEYSHARE|SHARE|NOKEYUPDATE|UPDATE)"
    " waitPolicy=LockWait(Block|Skip|Error)",
    "MergeStmt": f"{_CHANGE} sourceRelation joinCondition mergeWhenClauses returningClause:ReturningClause",
    "MergeSupportFunc": "msftype",
    "MergeWhenClause": "condition targetList values"
    " matchKind=MERGE_WHEN_(MATCHED|NOT_MATCHED_BY_TARGET|NOT_MATCHED_BY_SOURCE)"
    f" commandType=CMD_(UPDATE|INSERT|DELETE|NOTHING) {_OVERRIDE}",
    "OnConflictClause": "infer:InferClause targetList whereClause action=ONCONFLICT_(NOTHING|UPDATE)",
    "RangeFunction": "ordinality functions alias:Alias coldeflist",
    "RangeSubselect": "lateral subquery alias:Alias",
    "RangeTableFunc": "docexpr rowexpr namespaces columns alias:Alias",
    "RangeTableFuncCol": "colname typeName:TypeName for_ordinality is_not_null colexpr coldefexpr",
    "RangeTableSample": "relation method args repeatable",
    "RangeVar": "catalogname schemaname relname inh alias:Alias relpersistence=(p|u|t)",
    "ResTarget": "name indirection val",
    "ReturningClause": "options exprs",
    "ReturningOption": "value option=RETURNING_OPTION_(OLD|NEW)",
    "SelectStmt": "distinctClause intoClause:IntoClause targetList fromClause whereClause groupClause groupDistinct"
    " havingClause windowClause valuesLists sortClause limitOffset limitCount lockingClause withClause:WithClause all"
    " larg:SelectStmt rarg:SelectStmt limitOption=LIMIT_OPTION_(DEFAULT|COUNT|WITH_TIES)"
    " op=SETOP_(NONE|UNION|INTERSECT|EXCEPT)",
    "SortBy": f"node useOp sortby_dir={_DIRECTION} sortby_nulls={_NULLS}",
    "UpdateStmt": f"{_CHANGE} targetList whereClause fromClause returningClause:ReturningClause",
    "WindowDef": "name refname partitionClause orderClause frameOptions startOffset endOffset",
    "WithClause": "ctes recursive",
}

_CONSTRAINTS: Final = {
    "CONSTR_ATTR_DEFERRABLE": "",
    "CONSTR_ATTR_DEFERRED": "",
    "CONSTR_ATTR_ENFORCED": "",
    "CONSTR_ATTR_IMMEDIATE": "",
    "CONSTR_ATTR_NOT_DEFERRABLE": "",
    "CONSTR_ATTR_NOT_ENFORCED": "",
    "CONSTR_CHECK": "conname raw_expr skip_validation is_no_inherit is_enforced",
    "CONSTR_DEFAULT": "raw_expr",
    "CONSTR_EXCLUSION": "conname access_method exclusions including options where_clause deferrable initdeferred",
    "CONSTR_FOREIGN": "conname pktable:RangeVar fk_attrs pk_attrs fk_del_set_cols skip_validation deferrable"
    " initdeferred is_enforced fk_matchtype=(s|f) fk_upd_action=(a|r|c|n|d) fk_del_action=(a|r|c|n|d)",
    "CONSTR_GENERATED": "raw_expr generated_kind=(s|v)",
    "CONSTR_IDENTITY": "options generated_when=(a|d)",
    "CONSTR_NOTNULL": "conname keys skip_validation is_no_inherit",
    "CONSTR_NULL": "",
    "CONSTR_PRIMARY": _KEY,
    "CONSTR_UNIQUE": f"{_KEY} nulls_not_distinct",
}

_RELATIONS: Final = {
    "ATAlterConstraint": "conname alterDeferrability deferrable initdeferred alterEnforceability is_enforced"
    " alterInheritability noinherit",
    "AlterSeqStmt": "sequence:RangeVar options missing_ok",
    "AlterOperatorStmt": "opername:ObjectWithArgs options",
    "AlterStatsStmt": "defnames stxstattarget missing_ok",
    "AlterTableCmd": f"subtype name num newowner:RoleSpec def missing_ok {_BEHAVIOR}",
    "AlterTableMoveAllStmt": "orig_tablespacename new_tablespacename objtype roles",
    "AlterTableStmt": "relation:RangeVar cmds objtype missing_ok",
    "ClusterStmt": "relation:RangeVar indexname params",
    "ColumnDef": "colname typeName:TypeName raw_default collClause:CollateClause constraints storage_name compression",
    "CreateSeqStmt": "sequence:RangeVar options if_not_exists",
    "CreateStatsStmt": "defnames stat_types exprs relations if_not_exists",
    "CreateStmt": "relation:RangeVar tableElts inhRelations partbound:PartitionBoundSpec partspec:PartitionSpec"
    f" ofTypename:TypeName options tablespacename accessMethod if_not_exists oncommit={_ON_COMMIT}",
    "CreateTableAsStmt": "query into:IntoClause if_not_exists objtype=OBJECT_(TABLE|MATVIEW)",
    "IndexElem": f"name expr collation opclass opclassopts ordering={_DIRECTION} nulls_ordering={_NULLS}",
    "IndexStmt": "idxname relation:RangeVar accessMethod indexParams indexIncludingParams options whereClause unique"
    " nulls_not_distinct concurrent if_not_exists",
    "LockStmt": "relations mode nowait",
    "PartitionBoundSpec": "strategy is_default modulus remainder listdatums lowerdatums upperdatums",
    "PartitionCmd": "name:RangeVar bound:PartitionBoundSpec concurrent",
    "PartitionElem": "name expr collation opclass",
    "PartitionSpec": "partParams strategy=PARTITION_STRATEGY_(LIST|RANGE|HASH)",
    "RefreshMatViewStmt": "relation:RangeVar concurrent skipData",
    "ReindexStmt": "relation:RangeVar name params kind=REINDEX_OBJECT_(INDEX|TABLE|SCHEMA|SYSTEM|DATABASE)",
    "ReplicaIdentityStmt": "name identity_type=(d|f|n|i)",
    "RuleStmt": "relation:RangeVar rulename whereClause instead actions replace"
    " event=CMD_(SELECT|UPDATE|INSERT|DELETE)",
    "StatsElem": "name expr",
    "TableLikeClause": "relation:RangeVar options",
    "TruncateStmt": f"relations restart_seqs {_BEHAVIOR}",
    "VacuumRelation": "relation:RangeVar va_cols",
    "VacuumStmt": "options rels is_vacuumcmd",
    "ViewStmt": "view:RangeVar aliases query replace options"
    " withCheckOption=(NO_CHECK_OPTION|LOCAL_CHECK_OPTION|CASCADED_CHECK_OPTION)",
}

_OTHER_OBJECTS: Final = {
    "AlterCollationStmt": "collname",
    "AlterDatabaseRefreshCollStmt": "dbname",
    "AlterDatabaseSetStmt": "dbname setstmt:VariableSetStmt",
    "AlterDatabaseStmt": "dbname options",
    "AlterDomainStmt": "typeName name def missing_ok subtype=(T|N|O|C|X|V)",
    "AlterEnumStmt": "typeName oldVal newVal newValNeighbor newValIsAfter skipIfNewValExists",
    "AlterEventTrigStmt": "trigname tgenabled",
    "AlterExtensionContentsStmt": "extname action objtype object",
    "AlterExtensionStmt": "extname options",
    "AlterFunctionStmt": "objtype func:ObjectWithArgs actions",
    "AlterObjectSchemaStmt": "objectType relation:RangeVar object newschema missing_ok",
    "AlterOpFamilyStmt": "opfamilyname amname isDrop items",
    "AlterOwnerStmt": "objectType object newowner:RoleSpec",
    "AlterPublicationStmt": "pubname options pubobjects action=AP_(AddObjects|DropObjects|SetObjects)",
    "AlterSubscriptionStmt": "subname conninfo publication options kind=ALTER_SUBSCRIPTION_(OPTIONS|CONNECTION"
    "|SET_PUBLICATION|ADD_PUBLICATION|DROP_PUBLICATION|REFRESH|ENABLED|SKIP)",
    "AlterTSConfigurationStmt": "cfgname tokentype dicts missing_ok kind=ALTER_TSCONFIG_(ADD_MAPPING"
    "|ALTER_MAPPING_FOR_TOKEN|REPLACE_DICT|REPLACE_DICT_FOR_TOKEN|DROP_MAPPING)",
    "AlterTSDictionaryStmt": "dictname options",
    "CommentStmt": "objtype object comment",
    "CompositeTypeStmt": "typevar:RangeVar coldeflist",
    "CreateCastStmt": "sourcetype:TypeName targettype:TypeName func:ObjectWithArgs inout"
    " context=COERCION_(IMPLICIT|ASSIGNMENT|EXPLICIT)",
    "CreateDomainStmt": "domainname typeName:TypeName collClause:CollateClause constraints",
    "CreateEnumStmt": "typeName vals",
    "CreateEventTrigStmt": "trigname eventname whenclause funcname",
    "CreateExtensionStmt": "extname if_not_exists options",
    "CreateFunctionStmt": "is_procedure replace funcname parameters returnType:TypeName options sql_body",
    "CreateOpClassItem": "itemtype name:ObjectWithArgs number order_family class_args storedtype:TypeName",
    "CreateOpClassStmt": "opclassname opfamilyname amname datatype:TypeName items",
    "CreateOpFamilyStmt": "opfamilyname amname",
    "CreatePublicationStmt": "pubname options pubobjects for_all_tables",
    "CreateRangeStmt": "typeName params",
    "CreateSchemaStmt": "schemaname authrole:RoleSpec schemaElts if_not_exists",
    "CreateSubscriptionStmt": "subname conninfo publication options",
    "CreateTrigStmt": "replace isconstraint trigname relation:RangeVar funcname args row timing events columns"
    " whenClause transitionRels deferrable initdeferred constrrel:RangeVar",
    "CreatedbStmt": "dbname options",
    "DefElem": "defnamespace defname arg",
    "DefineStmt": "kind oldstyle defnames args definition if_not_exists replace",
    "DropStmt": f"objects removeType missing_ok concurrent {_BEHAVIOR}",
    "DropSubscriptionStmt": "subname missing_ok",
    "DropdbStmt": "dbname missing_ok options",
    "FunctionParameter": "name argType:TypeName defexpr mode=FUNC_PARAM_(IN|OUT|INOUT|VARIADIC|TABLE|DEFAULT)",
    "ObjectWithArgs": "objname objargs objfuncargs args_unspecified",
    "PublicationObjSpec": "name pubtable:PublicationTable",
    "PublicationTable": "relation:RangeVar whereClause columns",
    "RenameStmt": f"renameType relationType relation:RangeVar object subname newname missing_ok {_BEHAVIOR}",
    "ReturnStmt": "returnval",
    "SecLabelStmt": "objtype object provider label",
    "TriggerTransition": "name isNew isTable",
}

_PRIVILEGES: Final = {
    "AccessPriv": "priv_name cols",
    "AlterDefaultPrivilegesStmt": "options action:GrantStmt",
    "AlterPolicyStmt": "policy_name table:RangeVar roles qual with_check",
    "AlterRoleSetStmt": "role:RoleSpec database setstmt:VariableSetStmt",
    "AlterRoleStmt": "role:RoleSpec options action",
    "CreatePolicyStmt": "policy_name table:RangeVar cmd_name permissive roles qual with_check",
    "CreateRoleStmt": "role options stmt_type=ROLESTMT_(ROLE|USER|GROUP)",
    "DropOwnedStmt": f"roles {_BEHAVIOR}",
    "DropRoleStmt": "roles missing_ok",
    "GrantRoleStmt": "granted_roles grantee_roles is_grant opt grantor:RoleSpec",
    "GrantStmt": f"is_grant objtype objects privileges grantees grant_option grantor:RoleSpec {_BEHAVIOR}"
    " targtype=ACL_TARGET_(OBJECT|ALL_IN_SCHEMA|DEFAULTS)",
    "ReassignOwnedStmt": "roles newrole:RoleSpec",
    "RoleSpec": "rolename roletype=ROLESPEC_(CSTRING|CURRENT_ROLE|CURRENT_USER|SESSION_USER|PUBLIC)",
}

_COMMANDS: Final = {
    "AlterSystemStmt": "setstmt:VariableSetStmt",
    "CallStmt": "funccall:FuncCall",
    "CheckPointStmt": "",
    "ClosePortalStmt": "portalname",
    "ConstraintsSetStmt": "constraints deferred",
    "CopyStmt": "relation:RangeVar query attlist is_from is_program filename options whereClause",
    "DeallocateStmt": "name",
    "DeclareCursorStmt": "portalname options query",
    "DiscardStmt": "target=DISCARD_(ALL|PLANS|SEQUENCES|TEMP)",
    "DoStmt": "args",
    "ExecuteStmt": "name params",
    "ExplainStmt": "query options",
    "FetchStmt": "howMany portalname ismove direction=FETCH_(FORWARD|BACKWARD|ABSOLUTE|RELATIVE)",
    "ListenStmt": "conditionname",
    "NotifyStmt": "conditionname payload",
    "PrepareStmt": "name argtypes query",
    "TransactionStmt": "options savepoint_name gid chain kind=TRANS_STMT_(BEGIN|START|COMMIT|ROLLBACK|SAVEPOINT"
    "|RELEASE|ROLLBACK_TO|PREPARE|COMMIT_PREPARED|ROLLBACK_PREPARED)",
    "UnlistenStmt": "conditionname",
    "VariableSetStmt": "name args is_local kind=VAR_(SET_VALUE|SET_DEFAULT|SET_CURRENT|SET_MULTI|RESET|RESET_ALL)",
    "VariableShowStmt": "name relation:RangeVar",
}

READ: Final = _EXPRESSIONS | _JSON | _QUERIES | _CONSTRAINTS | _RELATIONS | _OTHER_OBJECTS | _PRIVILEGES | _COMMANDS

IMPLIED: Final = {
    "A_ArrayExpr": "list_start list_end",
    "A_Expr": "rexpr_list_start rexpr_list_end",
    "AlterTSConfigurationStmt": "override replace",
    "CONSTR_CHECK": "initially_valid",
    "CONSTR_FOREIGN": "initially_valid",
    "CONSTR_GENERATED": "generated_when=(a)",
    "CONSTR_NOTNULL": "initially_valid is_enforced",
    "ColumnDef": "is_local",
    "DeallocateStmt": "isall",
    "DefElem": "defaction=DEFELEM_(UNSPEC)",
    "FuncCall": "funcformat=COERCE_(EXPLICIT_CALL|SQL_SYNTAX)",
    "JsonArrayQueryConstructor": "absent_on_null",
    "JsonIsPredicate": "format:JsonFormat",
    "JsonTable": "lateral",
    "JsonTablePathSpec": "name_location",
    "NamedArgExpr": "argnumber",
    "PublicationObjSpec": "pubobjtype=PUBLICATIONOBJ_(TABLE|TABLES_IN_SCHEMA|TABLES_IN_CUR_SCHEMA)",
    "RangeFunction": "lateral is_rowsfrom",
    "RangeTableFunc": "lateral",
    "RowExpr": "row_format=COERCE_(EXPLICIT_CALL|IMPLICIT_CAST)",
    "TypeName": "typemod",
    "VariableSetStmt": "jumble_args",
}
"""Fields that no code needs to read: they follow from others, restate the default, or only record the syntax used."""
