"""Orders, totals per customer and each customer's latest order, delivered to MariaDB.

It needs the `mariadb` extra, and an Airflow connection `shop` of type `mysql`.
"""

from ratchet import Accumulate, Append, Json, Pipeline, SqlTable, Topic, Upsert

CUSTOMER, ORDER = "customer string not null", "id bigint not null, amount decimal(18,2)"

PIPELINE = Pipeline(
    name="mariadb_orders",
    source=Topic("mariadb_orders", value=Json(f"{CUSTOMER}, {ORDER}")),
    sinks=[
        Append("shop_orders", columns=f"{CUSTOMER}, {ORDER}", to=SqlTable("orders", database="shop")),
        Accumulate(
            "shop_totals", key=CUSTOMER, sum="amount decimal(18,2)", count="n", to=SqlTable("totals", database="shop")
        ),
        Upsert("shop_latest", key=CUSTOMER, columns=ORDER, order="id", to=SqlTable("latest", database="shop")),
    ],
)
