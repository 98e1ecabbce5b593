"""Spark SQL functions that a transform may not use, and their alternatives.

tests/spark/test_sql.py compares these lists with Spark's function registry.
"""

from __future__ import annotations

AGGREGATES = frozenset(
    """
    any_value approx_count_distinct approx_percentile approx_top_k approx_top_k_accumulate approx_top_k_combine
    array_agg avg bit_and bit_or bit_xor bitmap_and_agg bitmap_construct_agg bitmap_or_agg bool_and bool_or
    collect_list collect_set corr count count_if count_min_sketch covar_pop covar_samp every first first_value grouping
    grouping_id histogram_numeric hll_sketch_agg hll_union_agg kll_merge_agg_bigint kll_merge_agg_double
    kll_merge_agg_float kll_sketch_agg_bigint kll_sketch_agg_double kll_sketch_agg_float kurtosis last last_value
    listagg max max_by mean measure median min min_by mode percentile percentile_approx percentile_cont
    percentile_disc regr_avgx regr_avgy regr_count regr_intercept regr_r2 regr_slope regr_sxx regr_sxy regr_syy
    schema_of_variant_agg skewness std stddev stddev_pop stddev_samp string_agg sum theta_intersection_agg
    theta_sketch_agg theta_union_agg try_avg try_sum tuple_intersection_agg_double tuple_intersection_agg_integer
    tuple_sketch_agg_double tuple_sketch_agg_integer tuple_union_agg_double tuple_union_agg_integer var_pop var_samp
    variance
    """.split()
)
"""Aggregate functions. `any` and `some` also occur in predicates, so rejecting them is left to Spark."""
WINDOWS = frozenset("cume_dist dense_rank lag lead nth_value ntile percent_rank rank row_number".split())
GENERATORS = frozenset(
    """
    collations explode explode_outer inline inline_outer json_tuple posexplode posexplode_outer sql_keywords stack
    variant_explode variant_explode_outer
    """.split()
)
"""Functions that produce several rows from one."""
TIMES_OF_DAY = frozenset({"current_time", "localtime"})
"""The clocks that `spec.clock` does not replace, because Spark has no type for them by default."""
CHANCE = frozenset("rand randn random randstr shuffle uniform uuid".split())
PLACES = frozenset(
    "input_file_block_length input_file_block_start input_file_name monotonically_increasing_id "
    "spark_partition_id".split()
)
SESSIONS = frozenset(
    "current_catalog current_database current_path current_schema current_user session_user user version".split()
)
OUTSIDE = frozenset("java_method reflect try_reflect".split())
TIME_WINDOWS = frozenset("session_window window window_time".split())

NOW = frozenset({"now", "today", "tomorrow", "yesterday"})
"""Strings that Spark resolves against the current time when casting to a date or timestamp."""
MAKES_TIME = frozenset(
    """
    cast date timestamp timestamp_ltz timestamp_ntz to_date to_timestamp to_timestamp_ltz to_timestamp_ntz try_cast
    try_to_date try_to_timestamp
    """.split()
)
"""Functions and keywords that cast a string to a date or timestamp."""

SUMS_BELONG_TO_SINKS = (
    "a statement processes each record independently. Use Accumulate for sums and counts, or Upsert for the latest "
    "row per key"
)
CLOCK = (
    "the current time changes between attempts. Use _txn_time, or call current_timestamp() while the transform runs; "
    "both give the transaction's time"
)
NO_PARENTHESES = TIMES_OF_DAY | SESSIONS
"""Functions that can be called without parentheses, unless a column has the same name."""

_INSTEAD = (
    (AGGREGATES, SUMS_BELONG_TO_SINKS),
    (WINDOWS, "window functions depend on which records share a slice. Compute each row from a single record"),
    (TIMES_OF_DAY, CLOCK),
    (
        CHANCE,
        "the value changes between attempts. Derive it from the record, for example md5(concat_ws('-', _partition, "
        "_offset)), and for an exploded row also from the index that posexplode gives",
    ),
    (
        PLACES,
        "the value depends on how Spark splits the input, which can change between attempts. Identify a row by "
        "_partition, _offset and _n, and an exploded row also by the index from posexplode",
    ),
    (SESSIONS, "the value depends on the Spark session. Use a literal instead"),
    (OUTSIDE, "Spark cannot tell whether the result is deterministic. Use a DataFrame transform"),
    (TIME_WINDOWS, "grouping rows is the sink's job. Use date_trunc or time_bucket to get the start of a period"),
)


def instead_of(name: str) -> str | None:
    """Return the reason and alternative if a function, named in lowercase, is not allowed."""
    return next((why for names, why in _INSTEAD if name in names), None)
