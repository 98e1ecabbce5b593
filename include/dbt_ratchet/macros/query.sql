{# Returns the one sink that a query reads, and a hash of the query and of the views in between. #}
{% macro find_sink(sql) %}
  {% call statement('sinks', fetch_result=true) %}
    create temporary view ratchet_model as {{ sql }}
    ;
    with recursive used as (
      select 'pg_temp.ratchet_model'::regclass::oid as oid
      union
      select d.refobjid from used join pg_class v on v.oid = used.oid and v.relkind = 'v'
      join pg_rewrite r on r.ev_class = v.oid
      join pg_depend d on d.classid = r.tableoid and d.objid = r.oid and d.refclassid = v.tableoid
    )
    select format('%I.%I', nspname, relname), t.name is not null,
      case when relkind = 'v' and t.name is null then pg_get_viewdef(c.oid) end
    from used join pg_class c using (oid) join pg_namespace n on n.oid = relnamespace
    left join ratchet.targets t on t.schema = nspname and t.name = relname order by 3
  {% endcall %}
  {% do run_query('drop view pg_temp.ratchet_model') %}
  {% do adapter.commit() %}
  {% set relations = load_result('sinks').data %}
  {% set sinks = relations | selectattr(1) | map('first') | list %}
  {% if sinks | length != 1 %}
    {% do exceptions.raise_compiler_error(
      'A ratchet_incremental model follows one sink, but this one reads ' ~ sinks | length ~ '. ' ~ (
        'Join the sinks in a downstream model.' if sinks else
        'Select from the sink directly or through views, because a table can lag behind it.')) %}
  {% endif %}
  {{ return((sinks[0], local_md5(relations | map('last') | select | join))) }}
{% endmacro %}

{#
  Whether a transaction's rows in the model depend only on its rows in the sink.
  PostgreSQL applies a filter on the model's _txid to every scan of the sink only if they do.
#}
{% macro is_incremental_query(query, sink) %}
  {% set marker = '987654321987654321' %}
  {% set sink_tables = ratchet.scans('select _txid from ' ~ sink) | map('first') | list %}
  {% for table, scan in ratchet.scans(query ~ ' where coalesce(_txid, 0) = ' ~ marker) %}
    {% if table in sink_tables and table[0] != 'ratchet' and '_txid' not in scan.rpartition(marker)[0] %}
      {{ return(false) }}
    {% endif %}
  {% endfor %}
  {{ return(true) }}
{% endmacro %}

{# Returns the table and the filter of each scan in a query's plan. #}
{% macro scans(query) %}
  {% set plan = fromyaml(run_query('explain (verbose, format yaml) ' ~ query).rows[0][0]) %}
  {% set result = [] %}
  {% for node in [plan[0]['Plan']] recursive %}
    {% if 'Relation Name' in node %}
      {% do result.append(((node['Schema'], node['Relation Name']), node.get('Filter', ''))) %}
    {% endif %}
    {% do loop(node.get('Plans', [])) %}
  {% endfor %}
  {{ return(result) }}
{% endmacro %}
