# For scripts/site.sh. The navigation is the list in docs/README.md.
site_name: bonfire
docs_dir: ../../docs
hooks: [hooks.py]
theme:
  name: material
  font: false # the site loads nothing from other hosts
  palette: { primary: deep orange }
  features: [content.code.copy, navigation.footer, search.highlight]
plugins:
  - search:
      # The search takes each typed word as a prefix, so "a" or "do" in a question would match most titles. Such words separate instead.
      separator: '[\s\-?]+|\b(?:[Hh]ow|[Ww]hat|[Ww]here|[Ww]hich|[Ww]hy|[Cc]an|[Dd]o|does|[Ii]s|are|[Ii]|my|an?|the|to|of|in|on|for|from|with|and|or|per|out|use)\b'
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
