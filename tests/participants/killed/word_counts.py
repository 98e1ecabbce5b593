from examples import word_counts
from ratchet import Committer

COMMITTER = Committer("tests.participants.killing:update_histogram", revisable=True)
PIPELINE = word_counts.PIPELINE.model_copy(update={"committers": [COMMITTER]})
