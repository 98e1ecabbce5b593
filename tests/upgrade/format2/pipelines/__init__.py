"""Three pipelines over one topic, which together have every kind of sink and destination."""

TOPIC = "upgrade-orders"
COLUMNS = "id bigint not null, customer string not null, amount decimal(12,2)"
