"""Converts the errors of a folder or an object store into StorageError, with credentials removed.

SQLSTATE 42501 means that one object cannot be read or changed, so the others may still be usable. The HTTP status does
not distinguish this from a failure of the whole store: S3 returns 403 both for an archived object and for a wrong
signature, and Azure returns 409 for an archived object. So each provider's own error code is used.
"""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from obstore.exceptions import InvalidPathError, PermissionDeniedError

from shardforge.errors import QueryError, StorageError

_DENIED: Final = "42501"
_FULL: Final = "53100"
_FAILED: Final = StorageError.default_sqlstate
_S3_CODES: Final = {
    _DENIED: "AccessDenied InvalidObjectState KMS.DisabledException KMS.KMSInvalidStateException KMS.NotFoundException",
    _FULL: "QuotaExceeded XMinioStorageFull",
    _FAILED: "AccountProblem AllAccessDisabled ExpiredToken InvalidAccessKeyId InvalidSecurity InvalidToken NotSignedUp"
    " RequestTimeTooSkewed SignatureDoesNotMatch",
}
_GOOGLE_CODES: Final = {
    _FAILED: "AccountProblem InvalidAccessKeyId InvalidSecurity RequestTimeTooSkewed SignatureDoesNotMatch"
    " UserProjectAccountProblem",
}
_AZURE_CODES: Final = {
    # For a deletion, obstore reports only the HTTP status.
    _DENIED: "403 409 BlobArchived BlobBeingRehydrated BlobImmutableDueToLegalHold BlobImmutableDueToPolicy",
    _FAILED: "AccountIsDisabled AuthenticationFailed AuthorizationFailure AuthorizationSourceIPMismatch",
}
_SQLSTATES: Final = {
    (provider, code): sqlstate
    for provider, known in (("AWS", _S3_CODES), ("GOOGLE", _GOOGLE_CODES), ("AZURE", _AZURE_CODES))
    for sqlstate, codes in known.items()
    for code in codes.split()
}
_UNSUPPORTED_CODES: Final = ("BadRequest", "InvalidArgument", "InvalidRequest", "NotImplemented")
_LIMITED_STORE_HINT: Final = (
    "If the server supports no checksums, set AWS_REQUEST_CHECKSUM_CALCULATION=when_required."
    " If it supports no conditional writes, set AWS_CONDITIONAL_PUT=disabled."
)
_XML_ERROR: Final = re.compile(r"<Code>(.*?)</Code>(?:\s*<Message>(.*?)(?:</Message>|$))?", re.MULTILINE)
"""Extracts the provider's error code and message from the XML in an obstore exception, which has no such fields."""
_DELETION: Final = re.compile(r"\(code: ([\w.]+)\)")
"""Matches the code of a failed deletion within a successful batch response."""
_URL_SECRETS: Final = re.compile(r"(?<=://)[^/\s]*:[^/\s]*@|\?\w[^\s)\"']*")
_SECRET_VARIABLE: Final = re.compile(r"(AWS|GOOGLE|AZURE)_.*(KEY|KEY_ID|SECRET|TOKEN)")
_SECRET_LENGTH_MIN: Final = 6
"""Shorter secrets are not removed from messages, because they would match parts of ordinary words."""


@contextmanager
def failures(error_prefix: str, provider: str) -> Iterator[None]:
    """Convert any failure into StorageError. This includes obstore's panics, which are not an `Exception`."""
    try:
        yield
    except QueryError, KeyboardInterrupt, SystemExit:
        raise
    except BaseException as error:
        raise _failure(error_prefix, provider, error) from error


def _credentials() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if _SECRET_VARIABLE.fullmatch(name)}


def without_credentials(text: str) -> str:
    """Remove URL passwords, URL query strings and the environment's secrets from an error's text."""
    for value in map(str.strip, _credentials().values()):
        if len(value) >= _SECRET_LENGTH_MIN:
            text = text.replace(value, "...")
    return _URL_SECRETS.sub("", text)


def _failure(error_prefix: str, provider: str, error: BaseException) -> StorageError:
    if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
        return StorageError(f"{error_prefix}: {error.strerror}", _FULL)
    text = str(error).partition("\n\nDebug source")[0].strip()
    xml_error = _XML_ERROR.search(text)
    code = found[1] if (found := xml_error or _DELETION.search(text)) else ""
    # The rest of the response may echo the request, including its credentials.
    reason = ": ".join(filter(None, xml_error.groups())) if xml_error else " ".join(text.split())
    by_type = _DENIED if isinstance(error, PermissionDeniedError | PermissionError) else _FAILED
    sqlstate = _SQLSTATES.get((provider, code), by_type)
    return StorageError(f"{error_prefix}: {without_credentials(reason)}", sqlstate, hint=_hint(provider, code, error))


def _hint(provider: str, code: str, error: BaseException) -> str:
    if isinstance(error, InvalidPathError):
        return "Rename or remove the object with that name."
    if provider == "AWS" and code in _UNSUPPORTED_CODES:
        return _LIMITED_STORE_HINT
    # A key in JSON may legitimately end with a newline.
    padded = [name for name, value in _credentials().items() if value != value.strip() and "{" not in value]
    return f"{padded[0]} begins or ends with a space or a newline." if padded else ""
