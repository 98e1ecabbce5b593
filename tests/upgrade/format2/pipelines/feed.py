"""An SQL transform whose rows go to a topic. It halts at the first failure."""

from ratchet import Append, Json, KafkaTopic, Pipeline, Sql, Topic

from . import COLUMNS, TOPIC

PIPELINE = Pipeline(
    name="feed",
    source=Topic(TOPIC, value=Json(COLUMNS)),
    transform=Sql(feed="select id, customer, amount from records"),
    sinks=[Append("feed", columns=COLUMNS, to=KafkaTopic("upgrade-feed", key="customer"))],
    max_failures=1,
)
