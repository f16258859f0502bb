# The manual as a searchable site: ./run docs. scripts/manual.py chooses the pages, and reads the navigation from docs/README.md.
site_name: Kairos in Python
site_dir: build/manual
strict: true
hooks: [scripts/manual.py, scripts/reference.py, scripts/finding_kinds.py]
watch: [README.md]

validation:
  links:
    absolute_links: warn
    anchors: warn
    unrecognized_links: warn
  nav:
    omitted_files: ignore # other pages link to the design decisions and the plugins' READMEs

theme:
  name: material
  font: false # the theme's fonts would come from another site
  icon:
    logo: material/lan
  features: [navigation.sections, search.highlight, toc.integrate]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default}
    - {media: "(prefers-color-scheme: dark)", scheme: slate}

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - sane_lists
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}} # the same anchors as on GitHub
