import datetime

from google.protobuf import timestamp_pb2 as _timestamp_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class NullValue(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    NULL_VALUE: _ClassVar[NullValue]

class IsolationLevel(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ISOLATION_LEVEL_UNSPECIFIED: _ClassVar[IsolationLevel]
    ISOLATION_LEVEL_READ_COMMITTED: _ClassVar[IsolationLevel]
    ISOLATION_LEVEL_REPEATABLE_READ: _ClassVar[IsolationLevel]
    ISOLATION_LEVEL_SERIALIZABLE: _ClassVar[IsolationLevel]

class ErrorFamily(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ERROR_FAMILY_UNSPECIFIED: _ClassVar[ErrorFamily]
    ERROR_FAMILY_CONSENSUS: _ClassVar[ErrorFamily]
    ERROR_FAMILY_STORAGE: _ClassVar[ErrorFamily]
    ERROR_FAMILY_QUERY: _ClassVar[ErrorFamily]
    ERROR_FAMILY_NETWORK: _ClassVar[ErrorFamily]
    ERROR_FAMILY_TRANSACTION: _ClassVar[ErrorFamily]

class Reaction(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    REACTION_UNSPECIFIED: _ClassVar[Reaction]
    REACTION_FIX_STATEMENT: _ClassVar[Reaction]
    REACTION_RETRY_TRANSACTION: _ClassVar[Reaction]
    REACTION_TRY_AGAIN: _ClassVar[Reaction]
    REACTION_OUTCOME_UNKNOWN: _ClassVar[Reaction]
    REACTION_INTERNAL: _ClassVar[Reaction]
NULL_VALUE: NullValue
ISOLATION_LEVEL_UNSPECIFIED: IsolationLevel
ISOLATION_LEVEL_READ_COMMITTED: IsolationLevel
ISOLATION_LEVEL_REPEATABLE_READ: IsolationLevel
ISOLATION_LEVEL_SERIALIZABLE: IsolationLevel
ERROR_FAMILY_UNSPECIFIED: ErrorFamily
ERROR_FAMILY_CONSENSUS: ErrorFamily
ERROR_FAMILY_STORAGE: ErrorFamily
ERROR_FAMILY_QUERY: ErrorFamily
ERROR_FAMILY_NETWORK: ErrorFamily
ERROR_FAMILY_TRANSACTION: ErrorFamily
REACTION_UNSPECIFIED: Reaction
REACTION_FIX_STATEMENT: Reaction
REACTION_RETRY_TRANSACTION: Reaction
REACTION_TRY_AGAIN: Reaction
REACTION_OUTCOME_UNKNOWN: Reaction
REACTION_INTERNAL: Reaction

class LogInRequest(_message.Message):
    __slots__ = ("user", "database", "settings", "accepts_trust", "client_first", "client_final", "nonce")
    class SettingsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    USER_FIELD_NUMBER: _ClassVar[int]
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    ACCEPTS_TRUST_FIELD_NUMBER: _ClassVar[int]
    CLIENT_FIRST_FIELD_NUMBER: _ClassVar[int]
    CLIENT_FINAL_FIELD_NUMBER: _ClassVar[int]
    NONCE_FIELD_NUMBER: _ClassVar[int]
    user: str
    database: str
    settings: _containers.ScalarMap[str, str]
    accepts_trust: bool
    client_first: bytes
    client_final: bytes
    nonce: str
    def __init__(self, user: _Optional[str] = ..., database: _Optional[str] = ..., settings: _Optional[_Mapping[str, str]] = ..., accepts_trust: _Optional[bool] = ..., client_first: _Optional[bytes] = ..., client_final: _Optional[bytes] = ..., nonce: _Optional[str] = ...) -> None: ...

class LogInResponse(_message.Message):
    __slots__ = ("server_first", "nonce", "server_final", "token")
    SERVER_FIRST_FIELD_NUMBER: _ClassVar[int]
    NONCE_FIELD_NUMBER: _ClassVar[int]
    SERVER_FINAL_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    server_first: bytes
    nonce: str
    server_final: bytes
    token: str
    def __init__(self, server_first: _Optional[bytes] = ..., nonce: _Optional[str] = ..., server_final: _Optional[bytes] = ..., token: _Optional[str] = ...) -> None: ...

class Value(_message.Message):
    __slots__ = ("null_value", "bool_value", "int64_value", "double_value", "string_value", "bytes_value", "typed_value")
    NULL_VALUE_FIELD_NUMBER: _ClassVar[int]
    BOOL_VALUE_FIELD_NUMBER: _ClassVar[int]
    INT64_VALUE_FIELD_NUMBER: _ClassVar[int]
    DOUBLE_VALUE_FIELD_NUMBER: _ClassVar[int]
    STRING_VALUE_FIELD_NUMBER: _ClassVar[int]
    BYTES_VALUE_FIELD_NUMBER: _ClassVar[int]
    TYPED_VALUE_FIELD_NUMBER: _ClassVar[int]
    null_value: NullValue
    bool_value: bool
    int64_value: int
    double_value: float
    string_value: str
    bytes_value: bytes
    typed_value: TypedValue
    def __init__(self, null_value: _Optional[_Union[NullValue, str]] = ..., bool_value: _Optional[bool] = ..., int64_value: _Optional[int] = ..., double_value: _Optional[float] = ..., string_value: _Optional[str] = ..., bytes_value: _Optional[bytes] = ..., typed_value: _Optional[_Union[TypedValue, _Mapping]] = ...) -> None: ...

class TypedValue(_message.Message):
    __slots__ = ("type", "text")
    TYPE_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    type: str
    text: str
    def __init__(self, type: _Optional[str] = ..., text: _Optional[str] = ...) -> None: ...

class Column(_message.Message):
    __slots__ = ("name", "type", "type_oid")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    TYPE_OID_FIELD_NUMBER: _ClassVar[int]
    name: str
    type: str
    type_oid: int
    def __init__(self, name: _Optional[str] = ..., type: _Optional[str] = ..., type_oid: _Optional[int] = ...) -> None: ...

class Row(_message.Message):
    __slots__ = ("values",)
    VALUES_FIELD_NUMBER: _ClassVar[int]
    values: _containers.RepeatedCompositeFieldContainer[Value]
    def __init__(self, values: _Optional[_Iterable[_Union[Value, _Mapping]]] = ...) -> None: ...

class Notice(_message.Message):
    __slots__ = ("severity", "sqlstate", "message", "detail", "hint")
    SEVERITY_FIELD_NUMBER: _ClassVar[int]
    SQLSTATE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    HINT_FIELD_NUMBER: _ClassVar[int]
    severity: str
    sqlstate: str
    message: str
    detail: str
    hint: str
    def __init__(self, severity: _Optional[str] = ..., sqlstate: _Optional[str] = ..., message: _Optional[str] = ..., detail: _Optional[str] = ..., hint: _Optional[str] = ...) -> None: ...

class QueryResult(_message.Message):
    __slots__ = ("columns", "rows", "command_tag", "rows_affected")
    COLUMNS_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    COMMAND_TAG_FIELD_NUMBER: _ClassVar[int]
    ROWS_AFFECTED_FIELD_NUMBER: _ClassVar[int]
    columns: _containers.RepeatedCompositeFieldContainer[Column]
    rows: _containers.RepeatedCompositeFieldContainer[Row]
    command_tag: str
    rows_affected: int
    def __init__(self, columns: _Optional[_Iterable[_Union[Column, _Mapping]]] = ..., rows: _Optional[_Iterable[_Union[Row, _Mapping]]] = ..., command_tag: _Optional[str] = ..., rows_affected: _Optional[int] = ...) -> None: ...

class ExecuteQueryRequest(_message.Message):
    __slots__ = ("database", "sql", "parameters", "settings", "max_result_bytes")
    class SettingsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    SQL_FIELD_NUMBER: _ClassVar[int]
    PARAMETERS_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    MAX_RESULT_BYTES_FIELD_NUMBER: _ClassVar[int]
    database: str
    sql: str
    parameters: _containers.RepeatedCompositeFieldContainer[Value]
    settings: _containers.ScalarMap[str, str]
    max_result_bytes: int
    def __init__(self, database: _Optional[str] = ..., sql: _Optional[str] = ..., parameters: _Optional[_Iterable[_Union[Value, _Mapping]]] = ..., settings: _Optional[_Mapping[str, str]] = ..., max_result_bytes: _Optional[int] = ...) -> None: ...

class ExecuteQueryResponse(_message.Message):
    __slots__ = ("result", "notices")
    RESULT_FIELD_NUMBER: _ClassVar[int]
    NOTICES_FIELD_NUMBER: _ClassVar[int]
    result: QueryResult
    notices: _containers.RepeatedCompositeFieldContainer[Notice]
    def __init__(self, result: _Optional[_Union[QueryResult, _Mapping]] = ..., notices: _Optional[_Iterable[_Union[Notice, _Mapping]]] = ...) -> None: ...

class StreamQueryRequest(_message.Message):
    __slots__ = ("database", "sql", "parameters", "settings")
    class SettingsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    SQL_FIELD_NUMBER: _ClassVar[int]
    PARAMETERS_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    database: str
    sql: str
    parameters: _containers.RepeatedCompositeFieldContainer[Value]
    settings: _containers.ScalarMap[str, str]
    def __init__(self, database: _Optional[str] = ..., sql: _Optional[str] = ..., parameters: _Optional[_Iterable[_Union[Value, _Mapping]]] = ..., settings: _Optional[_Mapping[str, str]] = ...) -> None: ...

class StreamQueryResponse(_message.Message):
    __slots__ = ("result", "notices")
    RESULT_FIELD_NUMBER: _ClassVar[int]
    NOTICES_FIELD_NUMBER: _ClassVar[int]
    result: QueryResult
    notices: _containers.RepeatedCompositeFieldContainer[Notice]
    def __init__(self, result: _Optional[_Union[QueryResult, _Mapping]] = ..., notices: _Optional[_Iterable[_Union[Notice, _Mapping]]] = ...) -> None: ...

class Statement(_message.Message):
    __slots__ = ("sql", "parameters")
    SQL_FIELD_NUMBER: _ClassVar[int]
    PARAMETERS_FIELD_NUMBER: _ClassVar[int]
    sql: str
    parameters: _containers.RepeatedCompositeFieldContainer[Value]
    def __init__(self, sql: _Optional[str] = ..., parameters: _Optional[_Iterable[_Union[Value, _Mapping]]] = ...) -> None: ...

class ExecuteTransactionRequest(_message.Message):
    __slots__ = ("database", "statements", "isolation_level", "read_only", "commit_key", "settings", "max_result_bytes", "max_retries")
    class SettingsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    STATEMENTS_FIELD_NUMBER: _ClassVar[int]
    ISOLATION_LEVEL_FIELD_NUMBER: _ClassVar[int]
    READ_ONLY_FIELD_NUMBER: _ClassVar[int]
    COMMIT_KEY_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    MAX_RESULT_BYTES_FIELD_NUMBER: _ClassVar[int]
    MAX_RETRIES_FIELD_NUMBER: _ClassVar[int]
    database: str
    statements: _containers.RepeatedCompositeFieldContainer[Statement]
    isolation_level: IsolationLevel
    read_only: bool
    commit_key: str
    settings: _containers.ScalarMap[str, str]
    max_result_bytes: int
    max_retries: int
    def __init__(self, database: _Optional[str] = ..., statements: _Optional[_Iterable[_Union[Statement, _Mapping]]] = ..., isolation_level: _Optional[_Union[IsolationLevel, str]] = ..., read_only: _Optional[bool] = ..., commit_key: _Optional[str] = ..., settings: _Optional[_Mapping[str, str]] = ..., max_result_bytes: _Optional[int] = ..., max_retries: _Optional[int] = ...) -> None: ...

class ExecuteTransactionResponse(_message.Message):
    __slots__ = ("results", "notices", "committed_before", "retries")
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    NOTICES_FIELD_NUMBER: _ClassVar[int]
    COMMITTED_BEFORE_FIELD_NUMBER: _ClassVar[int]
    RETRIES_FIELD_NUMBER: _ClassVar[int]
    results: _containers.RepeatedCompositeFieldContainer[QueryResult]
    notices: _containers.RepeatedCompositeFieldContainer[Notice]
    committed_before: bool
    retries: int
    def __init__(self, results: _Optional[_Iterable[_Union[QueryResult, _Mapping]]] = ..., notices: _Optional[_Iterable[_Union[Notice, _Mapping]]] = ..., committed_before: _Optional[bool] = ..., retries: _Optional[int] = ...) -> None: ...

class GetClusterStatusRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetClusterStatusResponse(_message.Message):
    __slots__ = ("json",)
    JSON_FIELD_NUMBER: _ClassVar[int]
    json: str
    def __init__(self, json: _Optional[str] = ...) -> None: ...

class GetMetricsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetMetricsResponse(_message.Message):
    __slots__ = ("text",)
    TEXT_FIELD_NUMBER: _ClassVar[int]
    text: str
    def __init__(self, text: _Optional[str] = ...) -> None: ...

class JoinClusterRequest(_message.Message):
    __slots__ = ("token", "address", "version", "node_id", "node_name")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    NODE_NAME_FIELD_NUMBER: _ClassVar[int]
    token: str
    address: str
    version: str
    node_id: int
    node_name: str
    def __init__(self, token: _Optional[str] = ..., address: _Optional[str] = ..., version: _Optional[str] = ..., node_id: _Optional[int] = ..., node_name: _Optional[str] = ...) -> None: ...

class NodeAddress(_message.Message):
    __slots__ = ("node_id", "address", "name")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    node_id: int
    address: str
    name: str
    def __init__(self, node_id: _Optional[int] = ..., address: _Optional[str] = ..., name: _Optional[str] = ...) -> None: ...

class JoinClusterResponse(_message.Message):
    __slots__ = ("node_id", "cluster_id", "cluster_name", "nodes")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_NAME_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    node_id: int
    cluster_id: str
    cluster_name: str
    nodes: _containers.RepeatedCompositeFieldContainer[NodeAddress]
    def __init__(self, node_id: _Optional[int] = ..., cluster_id: _Optional[str] = ..., cluster_name: _Optional[str] = ..., nodes: _Optional[_Iterable[_Union[NodeAddress, _Mapping]]] = ...) -> None: ...

class LeaveClusterRequest(_message.Message):
    __slots__ = ("node_id", "node_name")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    NODE_NAME_FIELD_NUMBER: _ClassVar[int]
    node_id: int
    node_name: str
    def __init__(self, node_id: _Optional[int] = ..., node_name: _Optional[str] = ...) -> None: ...

class LeaveClusterResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class OperateRequest(_message.Message):
    __slots__ = ("method", "body")
    METHOD_FIELD_NUMBER: _ClassVar[int]
    BODY_FIELD_NUMBER: _ClassVar[int]
    method: str
    body: bytes
    def __init__(self, method: _Optional[str] = ..., body: _Optional[bytes] = ...) -> None: ...

class OperateResponse(_message.Message):
    __slots__ = ("body",)
    BODY_FIELD_NUMBER: _ClassVar[int]
    body: bytes
    def __init__(self, body: _Optional[bytes] = ...) -> None: ...

class CreateBackupRequest(_message.Message):
    __slots__ = ("destination", "full", "key", "take_over")
    DESTINATION_FIELD_NUMBER: _ClassVar[int]
    FULL_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    TAKE_OVER_FIELD_NUMBER: _ClassVar[int]
    destination: str
    full: bool
    key: bytes
    take_over: bool
    def __init__(self, destination: _Optional[str] = ..., full: _Optional[bool] = ..., key: _Optional[bytes] = ..., take_over: _Optional[bool] = ...) -> None: ...

class CreateBackupResponse(_message.Message):
    __slots__ = ("backup",)
    BACKUP_FIELD_NUMBER: _ClassVar[int]
    backup: Backup
    def __init__(self, backup: _Optional[_Union[Backup, _Mapping]] = ...) -> None: ...

class Backup(_message.Message):
    __slots__ = ("id", "full", "since", "until", "size_bytes", "seconds")
    ID_FIELD_NUMBER: _ClassVar[int]
    FULL_FIELD_NUMBER: _ClassVar[int]
    SINCE_FIELD_NUMBER: _ClassVar[int]
    UNTIL_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    SECONDS_FIELD_NUMBER: _ClassVar[int]
    id: str
    full: bool
    since: _timestamp_pb2.Timestamp
    until: _timestamp_pb2.Timestamp
    size_bytes: int
    seconds: float
    def __init__(self, id: _Optional[str] = ..., full: _Optional[bool] = ..., since: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., until: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., size_bytes: _Optional[int] = ..., seconds: _Optional[float] = ...) -> None: ...

class ListBackupsRequest(_message.Message):
    __slots__ = ("destination", "key")
    DESTINATION_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    destination: str
    key: bytes
    def __init__(self, destination: _Optional[str] = ..., key: _Optional[bytes] = ...) -> None: ...

class ListBackupsResponse(_message.Message):
    __slots__ = ("backups",)
    BACKUPS_FIELD_NUMBER: _ClassVar[int]
    backups: _containers.RepeatedCompositeFieldContainer[Backup]
    def __init__(self, backups: _Optional[_Iterable[_Union[Backup, _Mapping]]] = ...) -> None: ...

class RestoreBackupRequest(_message.Message):
    __slots__ = ("destination", "key", "to", "database", "table", "new_name", "accept")
    DESTINATION_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    TABLE_FIELD_NUMBER: _ClassVar[int]
    NEW_NAME_FIELD_NUMBER: _ClassVar[int]
    ACCEPT_FIELD_NUMBER: _ClassVar[int]
    destination: str
    key: bytes
    to: _timestamp_pb2.Timestamp
    database: str
    table: str
    new_name: str
    accept: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, destination: _Optional[str] = ..., key: _Optional[bytes] = ..., to: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., database: _Optional[str] = ..., table: _Optional[str] = ..., new_name: _Optional[str] = ..., accept: _Optional[_Iterable[str]] = ...) -> None: ...

class RestoreBackupResponse(_message.Message):
    __slots__ = ("at", "notices")
    AT_FIELD_NUMBER: _ClassVar[int]
    NOTICES_FIELD_NUMBER: _ClassVar[int]
    at: _timestamp_pb2.Timestamp
    notices: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, at: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., notices: _Optional[_Iterable[str]] = ...) -> None: ...

class HoldHistoryRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class HoldHistoryResponse(_message.Message):
    __slots__ = ("timestamp", "last", "last_full", "size_bytes", "timeline", "cluster_id", "newest", "keep_seconds")
    TIMESTAMP_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    LAST_FULL_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    TIMELINE_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    NEWEST_FIELD_NUMBER: _ClassVar[int]
    KEEP_SECONDS_FIELD_NUMBER: _ClassVar[int]
    timestamp: int
    last: int
    last_full: int
    size_bytes: int
    timeline: _containers.RepeatedCompositeFieldContainer[TimelineSegment]
    cluster_id: str
    newest: int
    keep_seconds: float
    def __init__(self, timestamp: _Optional[int] = ..., last: _Optional[int] = ..., last_full: _Optional[int] = ..., size_bytes: _Optional[int] = ..., timeline: _Optional[_Iterable[_Union[TimelineSegment, _Mapping]]] = ..., cluster_id: _Optional[str] = ..., newest: _Optional[int] = ..., keep_seconds: _Optional[float] = ...) -> None: ...

class TimelineSegment(_message.Message):
    __slots__ = ("timestamp", "time_us")
    TIMESTAMP_FIELD_NUMBER: _ClassVar[int]
    TIME_US_FIELD_NUMBER: _ClassVar[int]
    timestamp: int
    time_us: int
    def __init__(self, timestamp: _Optional[int] = ..., time_us: _Optional[int] = ...) -> None: ...

class KeepHistoryRequest(_message.Message):
    __slots__ = ("name", "timestamp", "seconds", "versions", "since", "must_exist")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TIMESTAMP_FIELD_NUMBER: _ClassVar[int]
    SECONDS_FIELD_NUMBER: _ClassVar[int]
    VERSIONS_FIELD_NUMBER: _ClassVar[int]
    SINCE_FIELD_NUMBER: _ClassVar[int]
    MUST_EXIST_FIELD_NUMBER: _ClassVar[int]
    name: str
    timestamp: int
    seconds: float
    versions: bool
    since: int
    must_exist: bool
    def __init__(self, name: _Optional[str] = ..., timestamp: _Optional[int] = ..., seconds: _Optional[float] = ..., versions: _Optional[bool] = ..., since: _Optional[int] = ..., must_exist: _Optional[bool] = ...) -> None: ...

class KeepHistoryResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ReleaseHistoryRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class ReleaseHistoryResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ReadHistoryRequest(_message.Message):
    __slots__ = ("after", "until", "since", "cursor", "offset", "takes_compressed")
    AFTER_FIELD_NUMBER: _ClassVar[int]
    UNTIL_FIELD_NUMBER: _ClassVar[int]
    SINCE_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    TAKES_COMPRESSED_FIELD_NUMBER: _ClassVar[int]
    after: int
    until: int
    since: int
    cursor: bytes
    offset: int
    takes_compressed: bool
    def __init__(self, after: _Optional[int] = ..., until: _Optional[int] = ..., since: _Optional[int] = ..., cursor: _Optional[bytes] = ..., offset: _Optional[int] = ..., takes_compressed: _Optional[bool] = ...) -> None: ...

class ReadHistoryResponse(_message.Message):
    __slots__ = ("versions", "page_bytes", "page_crc", "count", "first_key", "last_key", "cursor", "passed", "compressed")
    VERSIONS_FIELD_NUMBER: _ClassVar[int]
    PAGE_BYTES_FIELD_NUMBER: _ClassVar[int]
    PAGE_CRC_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    FIRST_KEY_FIELD_NUMBER: _ClassVar[int]
    LAST_KEY_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    PASSED_FIELD_NUMBER: _ClassVar[int]
    COMPRESSED_FIELD_NUMBER: _ClassVar[int]
    versions: bytes
    page_bytes: int
    page_crc: int
    count: int
    first_key: bytes
    last_key: bytes
    cursor: bytes
    passed: float
    compressed: bool
    def __init__(self, versions: _Optional[bytes] = ..., page_bytes: _Optional[int] = ..., page_crc: _Optional[int] = ..., count: _Optional[int] = ..., first_key: _Optional[bytes] = ..., last_key: _Optional[bytes] = ..., cursor: _Optional[bytes] = ..., passed: _Optional[float] = ..., compressed: _Optional[bool] = ...) -> None: ...

class BeginRestoreRequest(_message.Message):
    __slots__ = ("name", "catalog", "database", "table", "new_name", "list", "offset", "bytes_left", "cluster_rows")
    NAME_FIELD_NUMBER: _ClassVar[int]
    CATALOG_FIELD_NUMBER: _ClassVar[int]
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    TABLE_FIELD_NUMBER: _ClassVar[int]
    NEW_NAME_FIELD_NUMBER: _ClassVar[int]
    LIST_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    BYTES_LEFT_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ROWS_FIELD_NUMBER: _ClassVar[int]
    name: str
    catalog: bytes
    database: str
    table: str
    new_name: str
    list: bytes
    offset: int
    bytes_left: int
    cluster_rows: bytes
    def __init__(self, name: _Optional[str] = ..., catalog: _Optional[bytes] = ..., database: _Optional[str] = ..., table: _Optional[str] = ..., new_name: _Optional[str] = ..., list: _Optional[bytes] = ..., offset: _Optional[int] = ..., bytes_left: _Optional[int] = ..., cluster_rows: _Optional[bytes] = ...) -> None: ...

class KeySpan(_message.Message):
    __slots__ = ("start", "end")
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    start: bytes
    end: bytes
    def __init__(self, start: _Optional[bytes] = ..., end: _Optional[bytes] = ...) -> None: ...

class BeginRestoreResponse(_message.Message):
    __slots__ = ("spans", "position", "notices", "takes_blocks", "knows_cluster_rows", "losses")
    class LossesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    SPANS_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    NOTICES_FIELD_NUMBER: _ClassVar[int]
    TAKES_BLOCKS_FIELD_NUMBER: _ClassVar[int]
    KNOWS_CLUSTER_ROWS_FIELD_NUMBER: _ClassVar[int]
    LOSSES_FIELD_NUMBER: _ClassVar[int]
    spans: _containers.RepeatedCompositeFieldContainer[KeySpan]
    position: bytes
    notices: _containers.RepeatedScalarFieldContainer[str]
    takes_blocks: bool
    knows_cluster_rows: bool
    losses: _containers.ScalarMap[str, str]
    def __init__(self, spans: _Optional[_Iterable[_Union[KeySpan, _Mapping]]] = ..., position: _Optional[bytes] = ..., notices: _Optional[_Iterable[str]] = ..., takes_blocks: _Optional[bool] = ..., knows_cluster_rows: _Optional[bool] = ..., losses: _Optional[_Mapping[str, str]] = ...) -> None: ...

class WriteRestoreRequest(_message.Message):
    __slots__ = ("name", "rows", "position", "list", "offset", "bytes_left")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    LIST_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    BYTES_LEFT_FIELD_NUMBER: _ClassVar[int]
    name: str
    rows: bytes
    position: bytes
    list: bytes
    offset: int
    bytes_left: int
    def __init__(self, name: _Optional[str] = ..., rows: _Optional[bytes] = ..., position: _Optional[bytes] = ..., list: _Optional[bytes] = ..., offset: _Optional[int] = ..., bytes_left: _Optional[int] = ...) -> None: ...

class WriteRestoreResponse(_message.Message):
    __slots__ = ("rows",)
    ROWS_FIELD_NUMBER: _ClassVar[int]
    rows: int
    def __init__(self, rows: _Optional[int] = ...) -> None: ...

class FinishRestoreRequest(_message.Message):
    __slots__ = ("name", "cancel")
    NAME_FIELD_NUMBER: _ClassVar[int]
    CANCEL_FIELD_NUMBER: _ClassVar[int]
    name: str
    cancel: bool
    def __init__(self, name: _Optional[str] = ..., cancel: _Optional[bool] = ...) -> None: ...

class FinishRestoreResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class DatabaseError(_message.Message):
    __slots__ = ("sqlstate", "message", "detail", "hint", "family", "reaction", "retryable", "position", "schema", "table", "column", "datatype", "constraint", "statement")
    SQLSTATE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    HINT_FIELD_NUMBER: _ClassVar[int]
    FAMILY_FIELD_NUMBER: _ClassVar[int]
    REACTION_FIELD_NUMBER: _ClassVar[int]
    RETRYABLE_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    SCHEMA_FIELD_NUMBER: _ClassVar[int]
    TABLE_FIELD_NUMBER: _ClassVar[int]
    COLUMN_FIELD_NUMBER: _ClassVar[int]
    DATATYPE_FIELD_NUMBER: _ClassVar[int]
    CONSTRAINT_FIELD_NUMBER: _ClassVar[int]
    STATEMENT_FIELD_NUMBER: _ClassVar[int]
    sqlstate: str
    message: str
    detail: str
    hint: str
    family: ErrorFamily
    reaction: Reaction
    retryable: bool
    position: int
    schema: str
    table: str
    column: str
    datatype: str
    constraint: str
    statement: int
    def __init__(self, sqlstate: _Optional[str] = ..., message: _Optional[str] = ..., detail: _Optional[str] = ..., hint: _Optional[str] = ..., family: _Optional[_Union[ErrorFamily, str]] = ..., reaction: _Optional[_Union[Reaction, str]] = ..., retryable: _Optional[bool] = ..., position: _Optional[int] = ..., schema: _Optional[str] = ..., table: _Optional[str] = ..., column: _Optional[str] = ..., datatype: _Optional[str] = ..., constraint: _Optional[str] = ..., statement: _Optional[int] = ...) -> None: ...
