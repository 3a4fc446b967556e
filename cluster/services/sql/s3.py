"""Parquet files on S3 as tables, through DataFusion's object store.

An S3 client that lacks a key asks a cloud's metadata address for one, and without an endpoint it contacts AWS.
So this module is the only place that makes a client, and only when the user has given all four settings.
No address with a scheme may reach pyarrow or Polars, which would make clients of their own.
"""

import contextlib
import http.client
import os
import re
import threading
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import quote, urlsplit

import datafusion
import pyarrow as pa
from datafusion.object_store import AmazonS3

from cluster.client.dlog.errors import QueryError
from cluster.services.sql.listing import TABLE_LOGS, table_format_error
from cluster.services.sql.partitions import Keys
from cluster.services.sql.syntax import quoted

ANSWER_S: Final = 5.0
"""For the endpoint's first answer. The object store itself would repeat a request for three minutes."""
_FILES_MAX: Final = 1_000_000
"""With more files in a directory, the count of the skipped ones is wrong."""
_ENDPOINT: Final = ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL")
_REGION: Final = ("AWS_REGION", "AWS_DEFAULT_REGION")
_KEY_ID, _SECRET, _TOKEN = "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"
_ADDRESS: Final = re.compile(r"\s*(?!file:)[a-z][a-z0-9+.-]*://", re.I)
_S3_ADDRESS: Final = re.compile(r"s3://(?P<bucket>\w[\w.-]*)(?:/(?P<path>.*))?", re.I | re.A)
_ORIGIN: Final = re.compile(
    r"https?://(?:[\w.-]+|\[[\da-f:.]+\])(?::\d+)?(?:/[\w./-]*)?", re.I | re.A
)
_ADVICE: Final = {
    "NoSuchBucket": "the bucket does not exist",
    "InvalidAccessKeyId": f"the server does not know the key in {_KEY_ID}",
    "SignatureDoesNotMatch": f"{_SECRET} does not fit {_KEY_ID}",
    "AuthorizationHeaderMalformed": f"check {_REGION[0]}",
    "ExpiredToken": f"{_TOKEN} has expired",
    "AccessDenied": f"the key in {_KEY_ID} may not read it",
}
"""By S3's error code."""
_ENVIRONMENT_LOCK: Final = threading.Lock()


@dataclass(frozen=True, slots=True)
class _Access:
    endpoint: str
    region: str
    key_id: str
    secret: str = field(repr=False)
    token: str | None = field(repr=False)


def is_address(name: str) -> bool:
    """Tell whether the name of a table is a URL, and not a local file."""
    return _ADDRESS.match(name) is not None


def _given_access() -> _Access:
    """Read the settings from the environment. No error shows a value, because it may be a misplaced secret."""
    values, missing = list[str](), list[str]()
    with _ENVIRONMENT_LOCK:
        given = {x: y for x, y in os.environ.items() if x.startswith("AWS_") and y}
    for names in (_ENDPOINT, _REGION, (_KEY_ID,), (_SECRET,), (_TOKEN,)):
        name = next((x for x in names if x in given), "")
        if not name and names != (_TOKEN,):
            missing.append(_ENDPOINT[1] if names == _ENDPOINT else names[0])
        if name and not re.fullmatch(r"[!-~]+", given[name]):
            raise QueryError(f"{name} has a space, a line break or a character that is not ASCII")
        if name in _ENDPOINT and not _is_endpoint(given[name]):
            raise QueryError(
                f"{name} must look like https://s3.eu-west-1.amazonaws.com or"
                " http://127.0.0.1:9000, without a user or a password"
            )
        values.append(given.get(name, ""))
    if missing:
        raise QueryError(
            f"to read from S3, set {', '.join(missing)}. raftdeck uses no default endpoint,"
            " profile or metadata service"
        )
    endpoint, region, key_id, secret, token = values
    return _Access(endpoint.rstrip("/"), region, key_id, secret, token or None)


def _is_endpoint(text: str) -> bool:
    try:
        return _ORIGIN.fullmatch(text) is not None and urlsplit(text).port != 0
    except ValueError:  # the port is above 65535
        return False


def _check_answers(endpoint: str, bucket: str) -> None:
    """Send one request without credentials. Any status proves that a server is there."""
    opener = urllib.request.OpenerDirector()  # it follows no redirect
    opener.add_handler(urllib.request.ProxyHandler())  # as the object store does
    opener.add_handler(urllib.request.HTTPHandler())
    opener.add_handler(urllib.request.HTTPSHandler())
    request = urllib.request.Request(f"{endpoint}/{bucket}", method="HEAD")  # noqa: S310 - the scheme is checked
    try:
        with opener.open(request, timeout=ANSWER_S) as answer:
            status = answer.status
    except (OSError, ValueError, http.client.HTTPException) as error:
        reason = str(getattr(error, "reason", error)).strip()
        raise QueryError(
            f"the S3 endpoint {endpoint} does not answer ({reason}); check {_ENDPOINT[1]}"
        ) from None
    if 300 <= status < 400:
        raise QueryError(
            f"the S3 endpoint {endpoint} redirects the bucket {bucket}; set {_ENDPOINT[1]} and"
            f" {_REGION[0]} to those of the bucket"
        )


@contextlib.contextmanager
def _other_variables_hidden() -> Iterator[None]:
    """The object store also obeys every AWS_ variable. Some name other servers, and a bad one is a panic."""
    ours = (*_ENDPOINT, *_REGION, _KEY_ID, _SECRET, _TOKEN)
    with _ENVIRONMENT_LOCK:
        names = [x for x, y in os.environ.items() if x.startswith("AWS_") and not (x in ours and y)]
        hidden = {name: os.environ.pop(name) for name in names}
        try:
            yield
        finally:
            os.environ.update(hidden)


def _store(bucket: str) -> AmazonS3:
    access = _given_access()
    _check_answers(access.endpoint, bucket)
    with _other_variables_hidden():
        return AmazonS3(
            bucket_name=bucket,
            region=access.region,
            access_key_id=access.key_id,
            secret_access_key=access.secret,
            session_token=access.token,
            endpoint=access.endpoint,
            allow_http=access.endpoint.lower().startswith("http://"),
        )


def s3_table(
    name: str, context: datafusion.SessionContext, found: Keys | None = None
) -> datafusion.DataFrame:
    """Return a Parquet file, or a directory of them, for a query in `context`.

    It adds to `found`. Raises `QueryError`.
    """
    if not name.lower().startswith("s3://"):
        scheme = name.strip().partition(":")[0]
        raise QueryError(f"a table cannot be at {scheme}://; use a local file or s3://BUCKET/PATH")
    if (address := _S3_ADDRESS.fullmatch(name)) is None:
        raise QueryError("an address on S3 is s3://BUCKET/PATH, without a key, a host or a port")
    bucket, path = address["bucket"], address["path"] or ""
    if "*" in path or (path and not path.endswith(("/", ".parquet"))):
        raise QueryError(
            f"{name}: on S3, name a .parquet file, or a directory of them with a final /"
        )
    store, url = _store(bucket), f"s3://{bucket}/{quote(path)}"
    context.register_object_store("s3://", store, bucket)
    try:
        _check_plain(name, store, bucket, path)
        frame = _read(context, url, path, found or Keys())
        skipped = _count_skipped(store, bucket, url)
    except Exception as error:  # DataFusion raises plain exceptions
        text = str(error).removeprefix("DataFusion error: ").removeprefix(f"{name}: ")
        if "No files found" in text:
            text = "the bucket has no Parquet file there"
            if not path.endswith(".parquet"):
                text += "; of its subdirectories, only KEY=VALUE ones are read"
        elif "Invalid Parquet file" in text and path.endswith("/"):
            text += "; if macOS has left files such as ._part.parquet there, delete them"
        raise QueryError(f"{name}: {explained(text)}") from None
    if skipped:
        raise QueryError(
            f"{name}: Parquet files in subdirectories that are not KEY=VALUE cannot be read: {skipped:,};"
            " move them, or name each subdirectory or file, and combine them with UNION ALL"
        )
    return frame


def _check_plain(name: str, store: AmazonS3, bucket: str, path: str) -> None:
    """Refuse the directory of a table format, also its partitions and Iceberg's `data/`."""
    if path.endswith(".parquet"):
        return
    context = datafusion.SessionContext()
    context.register_object_store("s3://", store, bucket)
    root = f"s3://{bucket}/{quote(re.sub(r'(?<![^/])([^/]*=[^/]*/)+$', '', path))}"
    for directory in dict.fromkeys((root, re.sub(r"(?<=/)data/$", "", root) if path else root)):
        for log in TABLE_LOGS:
            below, _, suffix = log.partition("/*")
            files = context.read_csv(
                f"{directory}{below}/", pa.schema({"any": pa.int8()}), file_extension=suffix
            )
            if "file_groups" in files.execution_plan().display_indent():
                raise table_format_error(name, directory, log)


def _count_skipped(store: AmazonS3, bucket: str, url: str) -> int:
    """Count the Parquet files in plain subdirectories. No file is opened.

    The object store offers Python no listing. But these plans have one partition for each file.
    """
    counts = []
    for ignores in ("false", "true"):
        settings = {
            "datafusion.execution.listing_table_ignore_subdirectory": ignores,
            "datafusion.execution.target_partitions": str(_FILES_MAX),
            "datafusion.execution.collect_statistics": "false",
            "datafusion.optimizer.repartition_file_scans": "false",
        }
        context = datafusion.SessionContext(datafusion.SessionConfig(settings))
        context.register_object_store("s3://", store, bucket)
        frame = context.read_parquet(url, schema=pa.schema({"any": pa.int8()}))
        counts.append(frame.execution_plan().partition_count)
    return max(0, counts[0] - counts[1])  # a file may have been added between the two


def _read(
    context: datafusion.SessionContext, url: str, path: str, found: Keys
) -> datafusion.DataFrame:
    """As in a local directory, KEY=VALUE subdirectories become columns."""
    frame = context.read_parquet(url)
    first = frame.select(frame.parse_sql_expr("input_file_name()")).limit(1).to_arrow_table()
    directories = (x for own in first[0].to_pylist() for x in own.split("/")[path.count("/") : -1])
    if not (keys := [x.partition("=")[0] for x in directories if "=" in x]):
        return frame
    if (taken := set(keys) & set(frame.schema().names)) == set(keys):
        return frame  # Polars keeps the keys in its files
    if taken:
        raise QueryError(f'"{min(taken)}" names a column and a directory; rename one')
    divided = context.read_parquet(url, table_partition_cols=[(x, pa.string()) for x in keys])
    if divided.count() != frame.count():  # the engine skips a file that lacks a key
        layout = "/".join(f"{x}=…" for x in keys)
        raise QueryError(f"only some of its files are in {layout}/; name a subdirectory")
    found.add(divided.select(*(datafusion.col(quoted(x)) for x in keys)).distinct().to_pylist())
    return divided


def explained(error: str) -> str:
    """Put the object store's error into plain words, without the secret. Other errors stay as they are."""
    if not re.search("S3 error|Error performing", error):
        return error
    if code := re.search(r"<Code>(\w+)</Code>", error):
        error = f"{_ADVICE.get(code[1], 'the server refuses the request')} ({code[1]})"
    elif status := re.search(r"status code: (40[013] [\w ]+)", error):  # HEAD gets no error code
        error = (
            f"the server refuses the key ({status[1]}); check {_KEY_ID}, {_SECRET} and {_REGION[0]}"
        )
    with _ENVIRONMENT_LOCK:
        secrets = [os.environ.get(name, "") for name in (_TOKEN, _SECRET)]
    for secret in filter(None, secrets):  # a server may quote the request
        error = error.replace(secret, "…").replace(quote(secret, safe=""), "…")
    return error
