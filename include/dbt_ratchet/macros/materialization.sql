{# Keeps a table equal to a query of one sink, and reloads only the rows that ratchet.changes() names. #}
{% materialization ratchet_incremental, adapter='postgres' %}
  {% set table = this.incorporate(type='table') %}
  {% set existing = load_cached_relation(this) %}
  {% set query = 'select * from (\n' ~ sql ~ '\n) as model' %}

  {{ run_hooks(pre_hooks, inside_transaction=false) }}
  {% set sink, version = ratchet.find_sink(sql) %}

  {# The cursor and the rows come from one snapshot, which starts after these locks. They block no reader or load. #}
  {% call statement('snapshot') %}
    begin isolation level repeatable read;
    {% if existing and existing.is_table %} lock table {{ table }} in exclusive mode; {% endif %}
    lock table {{ sink }} in access share mode
  {% endcall %}
  {{ run_hooks(pre_hooks, inside_transaction=true) }}

  {% do run_query('create temporary table ratchet_new_rows on commit drop as ' ~ query ~ ' with no data') %}
  {% set columns = ratchet.column_types('pg_temp.ratchet_new_rows') %}
  {% set is_reused = existing and existing.is_table and not should_full_refresh()
      and ratchet.column_types(table).items() | list == columns.items() | list %}
  {% set changes = ratchet.changes(sink, ratchet.saved_cursor(table, version) if is_reused else none) %}
  {% do ratchet.check_columns(sink, columns, changes.key_columns) %}
  {% if not ratchet.is_incremental_query(query, sink) %}
    {% do changes.update(condition='true', key_columns=none) %}
    {% do exceptions.warn(table ~ ' combines rows of different transactions, so every run rebuilds it.') %}
  {% elif changes.rebuild and existing %}
    {% do log('Rebuilding ' ~ table ~ ': ' ~ changes.rebuild, info=true) %}
  {% endif %}

  {% if is_reused %}
    {% do ratchet.delete_changed(table, sink, changes) %}
    {% call statement('main') %} insert into {{ table }} {{ query }} where {{ changes.condition }} {% endcall %}
  {% else %}
    {% set replacement = make_intermediate_relation(table) %}
    {% do adapter.drop_relation(replacement) %}
    {% call statement('main') %} {{ get_create_table_as_sql(false, replacement, sql) }} {% endcall %}
    {% if existing %} {% do adapter.drop_relation(existing) %} {% endif %}
    {% do adapter.rename_relation(replacement, table) %}
    {% do create_indexes(table) %}
  {% endif %}
  {% do ratchet.check_keys(table, sink, changes) %}
  {% do ratchet.save_cursor(table, version, changes.next_cursor) %}

  {% do apply_grants(table, config.get('grants'), should_revoke=should_revoke(existing, not is_reused)) %}
  {% do persist_docs(table, model) %}
  {{ run_hooks(post_hooks, inside_transaction=true) }}
  {% do adapter.commit() %}
  {{ run_hooks(post_hooks, inside_transaction=false) }}
  {{ return({'relations': [table]}) }}
{% endmaterialization %}
