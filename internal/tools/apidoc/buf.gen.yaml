version: v2
plugins:
  - local: [go, run, ./internal/tools/apidoc]
    out: docs
    strategy: all
