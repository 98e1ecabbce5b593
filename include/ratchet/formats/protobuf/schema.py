"""Compilation and loading of Protobuf schemas.

No code is generated. Each schema has its own descriptor pool, because schemas may share message names. Schema text is
untrusted, so protoc runs in a subprocess and writes to a temporary directory.
"""

from __future__ import annotations

import re
import subprocess
import sys
from base64 import b64decode, b64encode
from binascii import Error as NoBase64
from collections.abc import Mapping, Sequence
from functools import lru_cache
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any

from ratchet.errors import IncompleteRead
from ratchet.extras import require
from ratchet.formats.binary import InvalidSchema
from ratchet.values.unfit import excerpt

if TYPE_CHECKING:
    from google.protobuf.descriptor import Descriptor
    from google.protobuf.descriptor_pb2 import DescriptorProto, FileDescriptorProto, FileDescriptorSet

MAIN = "(schema).proto"
"""The name given to the main file, chosen so that it cannot collide with an imported file."""
SECONDS = 30
"""Timeout for protoc."""
_NAME = re.compile(r"(?!/)(?:(?!\.{1,2}/)[A-Za-z0-9_.@+~ -]+/)*[A-Za-z0-9_.@+~ -]+\.proto", re.ASCII)
"""An import path that cannot escape its directory."""
_LONGEST_NAME = 500
_BASE64 = re.compile(r"[A-Za-z0-9+/]+={0,2}", re.ASCII)
_DIAGNOSTIC = re.compile(r"\S+\.proto:")
_META = """syntax = "proto3"; package confluent; import "google/protobuf/descriptor.proto";
message Meta { string doc = 1; map<string, string> params = 2; repeated string tags = 3; repeated Rule rules = 4; }
message Rule { string name = 1; string doc = 2; string expr = 3; string sql = 4; }
extend google.protobuf.FileOptions { Meta file_meta = 1088; }
extend google.protobuf.MessageOptions { Meta message_meta = 1088; }
extend google.protobuf.FieldOptions { Meta field_meta = 1088; }
extend google.protobuf.EnumOptions { Meta enum_meta = 1088; }
extend google.protobuf.EnumValueOptions { Meta enum_value_meta = 1088; }
"""
_DECIMAL = """syntax = "proto3"; package confluent.type;
message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }
"""
_KNOWN = {"confluent/meta.proto": _META, "confluent/type/decimal.proto": _DECIMAL}
"""Imports built into Confluent's registry, in addition to those shipped by protoc and Google."""


class Schema:
    """A descriptor set whose last file is the main file. Raises InvalidSchema."""

    def __init__(self, files: FileDescriptorSet):
        from google.protobuf.descriptor_pool import DescriptorPool

        if not files.file:
            raise InvalidSchema("it has no file")
        self._main: FileDescriptorProto = files.file[-1]
        self._names = [name for file in files.file for name in _messages(file.package, file.message_type)]
        self._pool = DescriptorPool()
        try:
            for file in files.file:
                self._pool.AddSerializedFile(file.SerializeToString())
            for file in files.file:
                self._pool.FindFileByName(file.name)
        except (TypeError, KeyError, ValueError) as error:
            raise InvalidSchema(f"its files do not fit together: {excerpt(str(error))}") from error

    @property
    def own(self) -> tuple[str, ...]:
        """The full names of the main file's message types, including nested ones."""
        return tuple(_messages(self._main.package, self._main.message_type))

    def message(self, name: str) -> Descriptor:
        """Look up a message type by its full name."""
        if name not in self._names:
            raise InvalidSchema(f"it has no message {excerpt(name)!r}; it has {excerpt(', '.join(self.own)) or 'none'}")
        return self._pool.FindMessageTypeByName(name)

    def at(self, indexes: Sequence[int]) -> Descriptor:
        """Look up a message type in the main file by its index at each nesting level.

        Map entry types are not counted, which matches Confluent's serializers.
        """
        types: Sequence[DescriptorProto] = self._main.message_type
        names = [self._main.package] if self._main.package else []
        for index in indexes:
            types = [each for each in types if not each.options.map_entry]
            if not 0 <= index < len(types):
                raise InvalidSchema(f"it has no message at {list(indexes)}")
            names.append(types[index].name)
            types = types[index].nested_type
        return self._pool.FindMessageTypeByName(".".join(names))

    def named(self, name: str) -> Descriptor:
        """Look up a message type by its name within the main file's package."""
        return self.message(f"{self._main.package}.{name}" if self._main.package else name)


def from_text(text: str) -> str:
    """Convert .proto text or a base64 descriptor set to the form that a spec stores. Raises InvalidSchema."""
    if _BASE64.fullmatch(text):
        try:
            return from_bytes(b64decode(text, validate=True))
        except NoBase64:
            raise InvalidSchema("expected the text of a .proto file, or base64") from None
    return _to_base64(run_protoc(text, (), ()))


def from_file(path: Path, folders: Sequence[Path]) -> str:
    """Convert a .proto or descriptor set file to the form that a spec stores. `folders` is the import path."""
    if path.suffix != ".proto":
        return from_bytes(path.read_bytes())
    try:
        return _to_base64(run_protoc(path.read_text(encoding="utf-8"), (), tuple(map(str, folders))))
    except UnicodeDecodeError:
        raise InvalidSchema("the file is not valid UTF-8") from None


def from_bytes(serialized: bytes) -> str:
    """Validate a serialized descriptor set and return it in base64, the form that a spec stores."""
    from google.protobuf.descriptor_pb2 import FileDescriptorSet
    from google.protobuf.message import DecodeError

    try:
        files = FileDescriptorSet.FromString(serialized)
    except DecodeError:
        raise InvalidSchema("expected a descriptor set, as written by `protoc --descriptor_set_out`") from None
    Schema(files)
    return _to_base64(_strip_source_info(files))


@lru_cache(64)
def schema_of(encoded: str) -> Schema:
    """Load a base64 descriptor set."""
    from google.protobuf.descriptor_pb2 import FileDescriptorSet

    return Schema(FileDescriptorSet.FromString(b64decode(encoded)))


def from_registry(text: str, references: Mapping[str, str]) -> Schema:
    """Load a registry's schema and its named references, given as text or as base64 file descriptors."""
    if _BASE64.fullmatch(text):
        return Schema(_from_descriptors(text, references))
    return Schema(run_protoc(text, tuple(references.items()), ()))


@lru_cache(64)
def run_protoc(text: str, others: tuple[tuple[str, str], ...], folders: tuple[str, ...]) -> FileDescriptorSet:
    """Run protoc on a file that may import the (name, text) pairs in `others` and the files in `folders`.

    Raises InvalidSchema with protoc's diagnostics.
    """
    # A missing protoc must not look like an invalid schema, whose records become dead letters.
    require("protobuf", "Compiling a Protobuf schema")
    from google.protobuf.descriptor_pb2 import FileDescriptorSet

    with TemporaryDirectory(prefix="ratchet-protoc-") as home:
        own, known, out = (Path(home) / name for name in ("own", "known", "out"))
        for name, content in {**dict(others), MAIN: text}.items():
            _write_file(own, name, content)
        for name, content in _KNOWN.items():
            _write_file(known, name, content)
        (known / "google").mkdir()
        (known / "google" / "type").symlink_to(_google_types())
        paths = [f"-I{folder}" for folder in (own, *folders, known)]
        # -P prevents files in the working directory from shadowing Python modules.
        command = [sys.executable, "-P", "-m", "grpc_tools.protoc", *paths, "--include_imports"]
        try:
            process = subprocess.run(
                [*command, f"--descriptor_set_out={out}", MAIN],
                stdin=subprocess.DEVNULL,
                capture_output=True,
                timeout=SECONDS,
            )
        except subprocess.TimeoutExpired:
            raise IncompleteRead(
                f"protoc did not compile a schema within {SECONDS} s. The slice can be retried."
            ) from None
        if process.returncode < 0:
            # A signal, for example from the OOM killer, does not mean that the schema is invalid.
            raise IncompleteRead(f"protoc was terminated by signal {-process.returncode}. The slice can be retried.")
        if process.returncode or not out.is_file():
            raise InvalidSchema(f"protoc refuses it: {_diagnostics(process, own)}")
        return _strip_source_info(FileDescriptorSet.FromString(out.read_bytes()))


def _write_file(folder: Path, name: str, content: str) -> None:
    if name != MAIN and (not _NAME.fullmatch(name) or len(name) > _LONGEST_NAME):
        raise InvalidSchema(f"it imports {excerpt(name)!r}, which is no name of a .proto file")
    path = folder / name
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content, encoding="utf-8")
    except UnicodeEncodeError:
        raise InvalidSchema("it has half of a surrogate pair") from None
    except OSError as error:
        raise InvalidSchema(
            f"it imports {excerpt(name)!r}, which cannot be beside the others: {error.strerror}"
        ) from None


def _diagnostics(process: subprocess.CompletedProcess[bytes], own: Path) -> str:
    # Remove the temporary path so that the message is deterministic.
    lines = process.stderr.decode(errors="replace").replace(f"{own}/", "").splitlines()
    errors = [line for line in lines if _DIAGNOSTIC.match(line) and ": warning:" not in line]
    return excerpt("; ".join(errors)) or f"it ends with {process.returncode}"


def _google_types() -> Path:
    """Return the `google/type` directory of googleapis-common-protos."""
    result = find_spec("google.type")
    assert result is not None and result.submodule_search_locations, "it is installed beside ratchet"
    return Path(next(iter(result.submodule_search_locations)))


def _from_descriptors(text: str, references: Mapping[str, str]) -> FileDescriptorSet:
    """Build a descriptor set from a base64 file descriptor and its imports."""
    from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet
    from google.protobuf.message import DecodeError

    result: dict[str, Any] = {}
    try:
        for name, each in {**references, MAIN: text}.items():
            if not _BASE64.fullmatch(each):
                raise InvalidSchema(f"it is compiled, and {excerpt(name)!r}, which it imports, is text")
            file = result[name] = FileDescriptorProto.FromString(b64decode(each, validate=True))
            file.name = name
    except (DecodeError, NoBase64):
        raise InvalidSchema("it is neither the text of a .proto file nor a compiled one in base64") from None
    missing = [name for file in result.values() for name in file.dependency if name not in result]
    lines = "".join(f'import "{name}";\n' for name in dict.fromkeys(missing) if _NAME.fullmatch(name))
    shipped = run_protoc(f'syntax = "proto3";\n{lines}', (), ()).file[:-1] if lines else []
    # Imports must come first. The references are already in dependency order.
    return _strip_source_info(FileDescriptorSet(file=[*shipped, *result.values()]))


def _strip_source_info(files: FileDescriptorSet) -> FileDescriptorSet:
    for file in files.file:
        file.ClearField("source_code_info")
    return files


def _to_base64(files: FileDescriptorSet) -> str:
    return b64encode(files.SerializeToString(deterministic=True)).decode()


def _messages(outer: str, types: Sequence[DescriptorProto]) -> list[str]:
    """Return the full names of the types and their nested types."""
    result: list[str] = []
    for each in types:
        if not each.options.map_entry:
            name = f"{outer}.{each.name}" if outer else each.name
            result += [name, *_messages(name, each.nested_type)]
    return result
