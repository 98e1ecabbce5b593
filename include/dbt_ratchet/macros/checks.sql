{% macro column_types(relation) %}
  {% set query %}
    select json_object_agg(attname, json_build_array(atttypid, atttypmod, attcollation) order by attnum)::text
    from pg_attribute where attrelid = {{ ratchet.literal(relation) }}::regclass and attnum > 0 and not attisdropped
  {% endset %}
  {{ return(fromjson(run_query(query).rows[0][0])) }}
{% endmacro %}

{% macro check_columns(sink, columns, key_columns) %}
  {% set types = ratchet.column_types(sink) %}
  {% for name in ['_txid'] + (key_columns or []) if name not in columns or columns[name][0] != types[name][0] %}
    {% do exceptions.raise_compiler_error(
      'The model needs the column ' ~ name ~ ' of ' ~ sink ~ ' to find changed rows. Select it unchanged.') %}
  {% endfor %}
{% endmacro %}

{# The next run would delete the rows whose key the model has altered. #}
{% macro check_keys(table, sink, changes) %}
  {% if changes.key_columns %}
    {% set query %}
      select count(*) from {{ table }} as model
      where {{ changes.condition }} and {{ ratchet.is_absent(sink, changes.key_columns) }}
    {% endset %}
    {% if run_query(query).rows[0][0] %}
      {% do exceptions.raise_compiler_error(
        'The model has rows whose key is not in ' ~ sink ~ '. Select _txid and ' ~ changes.key_columns | join(', ')
        ~ ' unchanged, and give computed values other names.') %}
    {% endif %}
  {% endif %}
{% endmacro %}
