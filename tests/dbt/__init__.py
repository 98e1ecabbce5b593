"""The dbt package, with dbt-postgres in its own environment."""
