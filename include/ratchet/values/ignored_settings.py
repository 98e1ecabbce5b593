"""Warnings about the settings of connections. A process reports each one once, however often it connects."""

from __future__ import annotations

from collections.abc import Callable


def _log(message: str) -> None:
    import structlog

    structlog.get_logger("ratchet").warning(message)


class SettingWarnings:
    """Messages name settings but never quote their values, which may be secrets."""

    def __init__(self) -> None:
        self.report: Callable[[str], None] = _log
        self.remedies: dict[str, str] = {}
        """The remedy of each problem that was reported."""

    def add(self, problem: str, remedy: str) -> None:
        if problem not in self.remedies:
            self.remedies[problem] = remedy
            self.report(f"{problem}. {remedy}")


WARNINGS = SettingWarnings()


def warn_ignored(where: str, name: str, remedy: str = "Remove it unless another program needs it.") -> None:
    WARNINGS.add(f"{where}: {name!r} in its extra is ignored", remedy)
