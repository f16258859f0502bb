# Install with `pre-commit install`. The hooks use the project's own environment, so their versions match CI.
repos:
  - repo: local
    hooks:
      - id: ruff-check
        name: ruff check
        entry: ./run ruff check --fix
        language: system
        types_or: [python, pyi]
        require_serial: true
      - id: ruff-format
        name: ruff format
        entry: ./run ruff format
        language: system
        types_or: [python, pyi]
        require_serial: true
      - id: lint
        name: ruff and mypy on the whole tree
        entry: ./run lint
        language: system
        pass_filenames: false
        stages: [pre-push]
