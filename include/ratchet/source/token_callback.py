"""A function that provides OAUTHBEARER tokens, named by `oauth_cb` as in Airflow's Kafka provider."""

from __future__ import annotations

import re
import time
import traceback
from collections.abc import Mapping
from dataclasses import dataclass, field
from importlib import import_module

from ratchet.errors import BrokerUnreachable, RatchetError, SettingsError
from ratchet.source import cloud_tokens, tokens

CALLBACK, ARGUMENT = "oauth_cb", "sasl.oauthbearer.config"
_PATH = re.compile(r"\w+(\.\w+)*[.:]\w+")
_MSK_SERVER = re.compile(r"[\w.-]+\.kafka(?:-serverless)?\.([\w-]+)\.amazonaws\.com(?:\.cn)?(?::\d+)?")
_GOOGLE_SERVER = re.compile(r"[\w.-]+\.managedkafka\.[\w.-]+\.cloud\.goog(?::\d+)?")
_MAX_EXPIRY = 1e11
"""A larger Unix time is in milliseconds."""


@dataclass(frozen=True)
class Callback:
    """A function's dotted path, its argument, and the SASL extensions that the connection sets."""

    path: str
    argument: str | None = field(repr=False)
    extensions: tuple[tuple[str, str], ...] = ()

    @property
    def module(self) -> str:
        return self.path.rpartition(".")[0]

    def fetch(self) -> tuple[str, float, dict[str, str]]:
        """Return a token, its remaining lifetime in seconds, and its extensions.

        Raises BrokerUnreachable if the function fails, and SettingsError if it is missing or its result is invalid.
        """
        match self._call():
            case (str(token), int() | float() as expiry) | (str(token), int() | float() as expiry, _) if token:
                extensions = {}
            case (str(token), int() | float() as expiry, _, dict(extensions)) if token:
                pass
            case _:
                raise SettingsError(
                    f"{CALLBACK} {self.path} returned an invalid result. Return (token, expiry), optionally followed "
                    "by a principal and a dict of extensions."
                )
        if not time.time() < expiry < _MAX_EXPIRY:
            raise SettingsError(
                f"{CALLBACK} {self.path} returned the expiry {expiry}. Return a future time in seconds since 1970."
            )
        return token, expiry - time.time(), extensions

    def _call(self) -> object:
        try:
            function = getattr(import_module(self.module), self.path.rpartition(".")[2], None)
            if not callable(function):
                raise SettingsError(f"{CALLBACK} {self.path} is not a function. Correct the Kafka connection.")
            return function(self.argument)
        except RatchetError:
            raise
        except ImportError as error:
            raise SettingsError(
                f"cannot import {CALLBACK} {self.path}: {error}. Correct the path, or install the module for Airflow "
                "and Spark."
            ) from None
        except (Exception, SystemExit) as error:
            frame = traceback.extract_tb(error.__traceback__)[-1]
            failure = f"{type(error).__name__} at {frame.filename}:{frame.lineno}"
        # Raised outside the handler, so that no log can show the original exception as its context.
        raise BrokerUnreachable(
            f"cannot get a Kafka token: {CALLBACK} {self.path} raised {failure}. Call it with the value of {ARGUMENT} "
            "to see the message, which may contain secrets."
        )


def callback_of(properties: Mapping[str, str], options: Mapping[str, str]) -> Callback | None:
    """Return the callback that the properties name or their brokers imply. `options` are the JAAS options."""
    path, argument = properties.get(CALLBACK), properties.get(ARGUMENT)
    grant = sorted(tokens.PROPERTIES & properties.keys() | tokens.JAAS_OPTIONS & options.keys())
    if path is None and not grant and properties.get("security.protocol") == "SASL_SSL":
        servers = [server.strip().lower() for server in properties["bootstrap.servers"].split(",")]
        if all(map(_MSK_SERVER.fullmatch, servers)):
            path, argument = cloud_tokens.MSK, argument or _MSK_SERVER.sub(r"\1", servers[0])
        elif all(map(_GOOGLE_SERVER.fullmatch, servers)):
            path = cloud_tokens.GOOGLE
    if path is None:
        if argument is not None:
            raise SettingsError(f"Kafka property {ARGUMENT} requires {CALLBACK}. Set both, or neither.")
        return None
    if grant:
        raise SettingsError(f"Kafka property {CALLBACK} conflicts with {grant[0]}. Set only one of them.")
    if not _PATH.fullmatch(path):
        raise SettingsError(f"Kafka property {CALLBACK} is not an import path. Use the form package.module.function.")
    return Callback(path.replace(":", "."), argument, tokens.extensions_of(options))
