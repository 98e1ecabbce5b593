site_name: ratchet
site_description: Airflow DAG runs as exactly-once transactions over Kafka ranges, Spark jobs and PostgreSQL
docs_dir: docs
site_dir: .state/site
use_directory_urls: false
exclude_docs: |
  *.py
  *.yml
  *.json
hooks: [docs/fences.py]
theme:
  name: material
  # Nothing is fetched from elsewhere by whoever reads it.
  font: false
  features: [navigation.sections, navigation.top, content.code.copy, search.suggest, toc.follow]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: material/weather-night, name: Dark}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: material/weather-sunny, name: Light}
markdown_extensions:
  - admonition
  - tables
  - toc: {permalink: true}
  - pymdownx.highlight
  - pymdownx.superfences:
      custom_fences:
        - name: mermaid
          class: mermaid
          format: !!python/name:pymdownx.superfences.fence_code_format
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
nav:
  - index.md
  - Tutorial:
      - tutorial.md
      - guide.md
  - How to:
      - adopt.md
      - operations.md
      - runbook.md
      - server.md
      - upgrade.md
      - move.md
      - size.md
      - monitoring.md
      - views.md
  - Reference:
      - install.md
      - versions.md
      - compatibility.md
      - command.md
      - spec.md
      - formats.md
      - destinations.md
      - page.md
      - errors.md
      - metrics.md
      - bad-input.md
      - glossary.md
  - Explanation:
      - beside.md
      - protocol.md
      - proof.md
      - decisions.md
      - performance.md
