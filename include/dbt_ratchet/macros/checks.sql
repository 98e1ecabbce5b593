{# Returns the one sink among the model's sources, unless its configuration names it. #}
{% macro find_sink(model) %}
  {% set named = (config.get('meta') or {}).get('ratchet_sink') %}
  {% set relations = [named] if named else [] %}
  {% for node in model.depends_on.nodes if not named and node in graph.sources %}
    {% do relations.append(graph.sources[node].relation_name) %}
  {% endfor %}
  {% call statement('sinks', fetch_result=true) %}
    select format('%I.%I', t.schema, t.name) from ratchet.targets t
    join pg_namespace n on n.nspname = t.schema join pg_class c on c.relnamespace = n.oid and c.relname = t.name
    where c.oid in (null {% for each in relations %}, {{ ratchet.literal(each) }}::regclass {% endfor %})
  {% endcall %}
  {% set sinks = load_result('sinks').data %}
  {% if sinks | length != 1 %}
    {% do exceptions.raise_compiler_error(
      'A ratchet_incremental model follows one sink, but this one has ' ~ sinks | length ~ '. ' ~ (
        'Join the sinks in a downstream model.' if sinks else
        "Select from the sink with source(), or name it with meta={'ratchet_sink': 'SCHEMA.NAME'}.")) %}
  {% endif %}
  {{ return(sinks[0][0]) }}
{% endmacro %}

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
