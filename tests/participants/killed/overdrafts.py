from examples import overdrafts
from ratchet import Committer

COMMITTER = Committer("tests.participants.killing:record_overdrafts")
PIPELINE = overdrafts.PIPELINE.model_copy(update={"committers": [COMMITTER]})
