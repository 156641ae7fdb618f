"""The input and output functions of built-in types, as in the idiom `textin(int4out(1))`.

Input functions that take a type oid and a modifier, such as `array_in` and `numeric_in`, are not implemented.
"""

from __future__ import annotations

from typing import Any, Final

from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import Function, implements
from shardforge.sql.types.registry import input_function, output_function
from shardforge.versions import ClusterVersion

_IN_AND_OUT: Final = """
    aclitem box_ bytea cash_ char cidr_ circle_ date_ float4 float8 inet_ int2 int4 int8 json_ jsonb_ jsonpath_ line_
    lseg_ macaddr_ macaddr8_ name oid path_ pg_lsn_ point_ poly_ text tid tsquery tsvector uuid_ xid xid8 xml_
""".split()
_ONLY_OUT: Final = """
    array_ bit_ bool bpchar enum_ interval_ multirange_ numeric_ range_ record_ time_ timestamp_ timestamptz_ timetz_
    varbit_ varchar
""".split()


@implements(*(f"{prefix}in" for prefix in _IN_AND_OUT), context=True, typed=True, since=ClusterVersion.V0_7)
def type_input(_arg_types: tuple[int, ...], result_type: int) -> Function:
    """Parse a text as a value of the result type."""

    def call(context: EvalContext, text: str) -> Any:
        return input_function(result_type, context.settings)(text)

    return call


@implements(
    *(f"{prefix}out" for prefix in (*_IN_AND_OUT, *_ONLY_OUT)), context=True, typed=True, since=ClusterVersion.V0_7
)
def type_output(arg_types: tuple[int, ...], _result_type: int) -> Function:
    """Format a value as text."""

    def call(context: EvalContext, value: Any) -> str:
        return output_function(arg_types[0], context.settings)(value)

    return call
