# This template generates gen/gateway from routes.yaml. It must run after ../buf.gen.yaml, which empties gen.
# It also describes the routes in OpenAPI 2.0, which "make gen" then converts to muster.openapi.json.
version: v2
inputs: [{directory: proto, paths: [proto/muster/v1]}]
plugins:
  - local: [go, tool, -modfile=internal/tools/gen/go.mod, protoc-gen-grpc-gateway]
    out: gen/gateway
    strategy: all
    opt:
      - grpc_api_configuration=proto/httpapi/routes.yaml
      - standalone=true
      - module=github.com/musterhq/muster/gen/muster/v1
  - local: [go, tool, -modfile=internal/tools/gen/go.mod, protoc-gen-openapiv2]
    out: .cache
    strategy: all
    opt:
      - grpc_api_configuration=proto/httpapi/routes.yaml
      - openapi_configuration=proto/httpapi/openapi.yaml
      - allow_merge=true
      - merge_file_name=muster
      - openapi_naming_strategy=simple
      - simple_operation_ids=true
      - disable_service_tags=true
