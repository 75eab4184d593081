# For scripts/site.sh. The navigation is the list in docs/README.md.
site_name: bonfire
docs_dir: ../../docs
hooks: [hooks.py]
theme:
  name: material
  font: false # the site loads nothing from other hosts
  palette: { primary: deep orange }
  features: [content.code.copy, navigation.footer, search.highlight]
markdown_extensions:
  - pymdownx.superfences
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } } # the anchors of GitHub
not_in_nav: |
  /contributing/decisions/
  /repository/
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
