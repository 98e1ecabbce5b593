# pyarrow generates its compute functions at import, so a type checker cannot find them in the source.
from typing import Any

def __getattr__(name: str) -> Any: ...
