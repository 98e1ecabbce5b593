"""The row checks of a directory of files."""

from __future__ import annotations

from ratchet.checks.rule import Rule
from ratchet.destinations.files.config import FilesConfig
from ratchet.destinations.output_values import OutputValues
from ratchet.destinations.partition_paths import NAME_BYTES, PATH_BYTES, NoTrailingDot, PartitionPath
from ratchet.destinations.storage.locations import KEY_LIMIT, Location, is_in_azure, is_in_store

_LONGEST_FILE = "_ratchet/incoming/999999999-0123456789abcdef/ratchet_txid=999999999/part-00000"
"""The path of a file before it is published, without partition directories."""
_LONGEST_OBJECT = "objects/ratchet_writer=999999999-99999-0123456789abcdef/ratchet_txid=999999999/part-00000"


def declared_rules(config: FilesConfig) -> list[Rule]:
    """Return the rules of the file format and the partition directories."""
    rules: list[Rule] = [OutputValues(format=config.format)]
    if config.partition_by and is_in_store(config.name):
        room = KEY_LIMIT - len(f"{Location.parse(config.name).prefix}/{_LONGEST_OBJECT}.{config.format}")
        rules.append(PartitionPath(columns=config.partition_by, name_bytes=NAME_BYTES, path_bytes=room))
    elif config.partition_by:
        room = PATH_BYTES - len(f"{config.name}/{_LONGEST_FILE}.{config.format}".encode())
        rules.append(PartitionPath(columns=config.partition_by, name_bytes=NAME_BYTES, path_bytes=room))
    if config.partition_by and is_in_azure(config.name):
        rules.append(NoTrailingDot(columns=config.partition_by))
    return rules
