"""Shows each airflow pipeline spec that cannot be read as this file's import error; the other DAGs stay."""

from ratchet.airflow.dags import spec_problems
from ratchet.errors import SpecError

if faults := spec_problems():
    raise SpecError("\n".join(faults))
