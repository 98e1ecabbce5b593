{# Deletes the model's rows that the sink has changed or lost. #}
{% macro delete_changed(table, sink, changes) %}
  {% call statement('delete_changed') %}
    {% if changes.key_columns is none or changes.condition in ('true', 'false') %}
      delete from {{ table }} where {{ changes.condition }}
    {% else %}
      delete from {{ table }} as model where {{ ratchet.is_absent(sink, changes.key_columns) }}
    {% endif %}
  {% endcall %}
{% endmacro %}

{# Whether the sink lacks this version of a row of `model`. Arrays treat nulls as equal, and allow a hash join. #}
{% macro is_absent(sink, key_columns) %}
  not exists (
    select from {{ sink }} as sink where sink._txid = model._txid
    {% for name in key_columns %}
      and array[sink.{{ adapter.quote(name) }}] = array[model.{{ adapter.quote(name) }}]
    {% endfor %}
  )
{% endmacro %}

{# A table that was truncated or rewritten between the snapshot and its first use looks empty. #}
{% macro check_snapshot() %}
  {% set query %}
    {# pg_get_indexdef() locks the index's table, so it must not see the relations of other sessions. #}
    with own as materialized (select relation from pg_locks where pid = pg_backend_pid() and relation >= 16384)
    select relation::regclass::text from own left join pg_class c on c.oid = relation
    where pg_get_indexdef(relation) is null and pg_relation_filenode(relation) <> coalesce(relfilenode, 0)
  {% endset %}
  {% for row in run_query(query).rows %}
    {% do exceptions.raise_compiler_error(row[0] ~ ' was rewritten while the model was starting. Run dbt again.') %}
  {% endfor %}
{% endmacro %}
