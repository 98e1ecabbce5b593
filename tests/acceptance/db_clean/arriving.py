from ratchet import Append, Arrivals, Json, Pipeline, Topic

PIPELINE = Pipeline(
    name="arriving",
    runs=Arrivals(),
    source=Topic("arriving", value=Json("k string, v bigint")),
    sinks=[Append("arriving_rows", columns="k string, v bigint")],
)
