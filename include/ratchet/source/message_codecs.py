"""Generates kafka-python's message encoders and decoders, which every task would otherwise generate on first use."""

from __future__ import annotations

from importlib import import_module

_APIS = {
    "admin": ("DescribeConfigs",),
    "consumer": ("ListOffsets", "OffsetCommit", "OffsetFetch"),
    "metadata": ("ApiVersions", "FindCoordinator", "Metadata"),
    "sasl": ("SaslAuthenticate", "SaslHandshake"),
}
"""The APIs that runs and maintenance use, by their module in `kafka.protocol`."""


def generate_codecs() -> None:
    """Cover every version of each API, because the brokers' versions are not known yet."""
    for package, apis in _APIS.items():
        module = import_module(f"kafka.protocol.{package}")
        for api in apis:
            request, response = getattr(module, f"{api}Request"), getattr(module, f"{api}Response")
            for version in range(request.min_version, request.max_version + 1):
                flexible = request.flexible_version_q(version)
                request._struct.compiled_encode_into(version, flexible, flexible)
                # The subscript creates the version's class.
                response[version]._struct.compiled_decode_from(version, flexible, flexible, response)
