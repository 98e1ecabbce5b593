import os

from examples.renamed_files import COLUMNS
from examples.renamed_files import PIPELINE as EXAMPLE
from ratchet import Append, TwoPhase
from tests.acceptance.transforms import HOLDS

INTO = TwoPhase("tests.participants.killing:Files", f"{os.environ[HOLDS]}/notes", revisable=True)
PIPELINE = EXAMPLE.model_copy(update={"sinks": [Append("notes", columns=COLUMNS, into=INTO)]})
