version: v2
plugins:
  - local: [go, run, ./internal/tools/apidoc]
    out: docs/reference
    strategy: all
